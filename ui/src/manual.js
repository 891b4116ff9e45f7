// The pages of the manual to which the UI points, and where a reader finds them.

/** Each page by its path below `docs/`, without `.md`. A test checks that all of them exist. */
export const MANUAL = {
  access: 'user/access/README',
  balancers: 'user/load-balancing',
  cluster: 'user/cluster',
  datacenters: 'user/datacenters/README',
  frontDoor: 'user/front-door/README',
  intentions: 'user/mesh/intentions',
  keys: 'user/kv-sessions-locks',
  mesh: 'user/mesh/README',
  problems: 'reference/problems',
  queries: 'user/datacenters/prepared-queries',
  routing: 'user/mesh/routing',
  services: 'user/registering-services',
  status: 'user/platforms/status',
  ui: 'user/ui/README',
};

const GUIDES = new Map([
  ['', MANUAL.status],
  ['overview', MANUAL.status],
  ['overview/server-status', MANUAL.cluster],
  ['services', MANUAL.services],
  ['nodes', MANUAL.cluster],
  ['kv', MANUAL.keys],
  ['queries', MANUAL.queries],
  ['mesh', MANUAL.mesh],
  ['intentions', MANUAL.intentions],
  ['config', MANUAL.routing],
  ['balancers', MANUAL.balancers],
  ['balancers/routes', MANUAL.frontDoor],
  ['cluster', MANUAL.cluster],
  ['datacenters', MANUAL.datacenters],
  ['acls', MANUAL.access],
]);

/** The guide for a section of the UI, and for the name that follows it in the address.
 * @param {string} section @param {string} [name] */
export const guideFor = (section, name) =>
  GUIDES.get(`${section}/${name}`) ?? GUIDES.get(section) ?? MANUAL.ui;

/** A page's URL on the manual's site. Without a site, its path in the repository.
 * @param {string} page @param {string | null} site */
export function locationOf(page, site) {
  if (!site) return `docs/${page}.md`;
  return `${site}/${page.replace(/README$/, 'index')}.html`;
}
