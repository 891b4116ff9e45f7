// What is wrong, the worst first, each with the page that explains it.
import { lacks, may, token } from '../api.js';
import { RunningPushes } from '../keys/applied.js';
import { LatestChanges, viewLink } from '../keys/versions.js';
import { html } from '../lib.js';
import { useLive } from '../live.js';
import { Head, bold, loginHint, meaning, needs, refusal, since, state } from '../parts/basics.js';
import { sum, useKeptFocus } from '../parts/table.js';
import { checkLink, isAway, link, nodeLink, serviceLink, settings } from '../route.js';
import { clock, number, rich, t, user, visible } from '../text.js';
import { KnownServices } from '../pages/lists.js';
import { lastBackup, tolerance } from '../pages/cluster.js';

/** Of each kind. A line leads to the others. */
const SHOWN_MAX = 20;

/** @typedef {{id: string, status: Health, href: string, what: View, why?: View, count?: number}} Problem */

/** @param {Check | null} check */
const cause = (check) => check && [meaning(check), since(check) && ` (${since(check)})`];

/** @template Row
 * @param {Pick<Page<Row>, 'Rows' | 'Total'> | undefined} page @param {(row: Row) => Problem | []} show
 * @param {(n: number) => string} more @param {string} href @returns {Problem[]} */
function ofList(page, show, more, href) {
  const count = page ? page.Total - page.Rows.length : 0;
  /** @type {Problem[]} */
  const others = count > 0 ? [{ id: href, status: 'warning', href, what: more(count), count }] : [];
  return [...(page?.Rows.flatMap(show) ?? []), ...others];
}

/** @param {Service} row @returns {Problem} */
function ofService({ Name, Status, Instances, Problem }) {
  const values = { name: bold(Name), n: sum(Instances) - Instances.Passing, total: sum(Instances) };
  return {
    id: `service ${Name}`,
    status: Status,
    href: serviceLink(Name),
    what:
      Status === 'critical'
        ? rich('{name} has no healthy instance.', values)
        : rich(
            '{name}: {n} of {total} instances does not pass.|{name}: {n} of {total} instances do not pass.',
            values,
          ),
    why: Problem && [user(Problem.Node), ', ', cause(Problem)],
  };
}

/** True if the service only lacks one instance, on this node. The node's line then names it.
 * @param {Service} service @param {CatalogNode} node */
const isDueTo = ({ Status, Instances, Problem }, node) =>
  Status !== 'critical' &&
  sum(Instances) - Instances.Passing === 1 &&
  Problem?.Node === node.Name &&
  !Problem.ServiceID;

/** @param {CatalogNode} row @param {Service[]} failing @returns {Problem} */
function ofNode(row, failing) {
  const { Name, Status, Instances, Problem } = row;
  const names = failing
    .filter((it) => isDueTo(it, row))
    .map((it, at) => [at > 0 && ', ', user(it.Name, 60)]);
  const values = { name: bold(Name), n: Instances };
  const isPlanned = Problem?.CheckID === '_node_maintenance';
  return {
    id: `node ${Name}`,
    status: isPlanned ? 'warning' : Status,
    href: nodeLink(Name),
    why: [
      isPlanned
        ? `${visible(Problem.Output)} (${since(Problem)})`.replace(' ()', '')
        : cause(Problem),
      names.length > 0 && ['. ', rich('Also affects {names}.', { names })],
    ],
    what:
      Problem?.CheckID === 'serfHealth'
        ? rich(
            'The node {name} is lost, with {n} instance.|The node {name} is lost, with {n} instances.',
            values,
          )
        : isPlanned
          ? rich('The node {name} is in maintenance.', values)
          : rich('A check of the node {name} fails.', values),
  };
}

/** @param {Check} check @returns {Problem} */
const ofFlapping = (check) => ({
  id: `check ${check.Node} ${check.CheckID}`,
  status: 'warning',
  href: checkLink(check),
  what: rich('The check {name} on {node} is flapping.', {
    name: bold(check.Name),
    node: user(check.Node),
  }),
  why: t('Its status has changed at least four times in ten minutes.'),
});

/** @param {NodeProgress} report @returns {Problem} */
const ofRefusal = (report) => ({
  id: `configuration ${report.Node}`,
  status: 'warning',
  href: viewLink(report.Syncs[0].Prefix, { mode: 'applied' }),
  what: rich('The node {name} cannot apply its configuration.', { name: bold(report.Node) }),
  why: user(report.Error, 600),
});

/** @param {Loaded<Autopilot>} servers @param {Certificates | undefined} certificates
 * @param {Backup | undefined} backup @returns {Problem[]} */
function ofCluster({ data, error }, certificates, backup) {
  const href = link('cluster');
  /** @param {string} id @param {boolean} isCritical @param {View} what @param {View} why @returns {Problem} */
  const problem = (id, isCritical, what, why) => ({
    id,
    status: isCritical ? 'critical' : 'warning',
    href,
    what,
    why,
  });
  const problems =
    error?.status && error.status !== 403
      ? [
          problem(
            'leader',
            true,
            t('The state of the servers is unknown.'),
            user(error.message, 600),
          ),
        ]
      : [];
  const all = data && !error?.status ? Object.values(data.Servers) : [];
  for (const { Name, Reason } of all.filter((it) => !it.Healthy || it.Disk)) {
    problems.push(
      problem(
        `server ${Name}`,
        !data?.FailureTolerance,
        rich('The server {name} is not healthy.', { name: bold(Name) }),
        [user(Reason ?? t('Its disk is almost full')), '. ', data && tolerance(data)],
      ),
    );
  }
  const ending = certificates?.Certificates.filter((it) => it.Status !== 'ok') ?? [];
  const ends = [
    ...ending.map((it) => [it.Subject, it.NotAfter]),
    ...Object.entries(certificates?.ExpiringNodes ?? {}),
  ];
  ends.slice(0, SHOWN_MAX).forEach(([name, end], at) => {
    const hasEnded = Date.parse(end) < Date.now();
    const values = { name: bold(name), time: end.includes('T') ? clock(end) : end };
    problems.push(
      problem(
        `certificate ${at}`,
        hasEnded,
        rich('The certificate of {name} is valid until {time}.', values),
        t('Replace it, then reload the agent.'),
      ),
    );
  });
  if (ends.length > SHOWN_MAX) {
    problems.push(
      problem(
        'certificates',
        false,
        t('{n} more certificates expire soon.', { n: ends.length - SHOWN_MAX }),
        '',
      ),
    );
  }
  if (backup?.IsLate || backup?.Error) {
    problems.push(
      problem(
        'backup',
        false,
        backup.IsLate ? t('Backups are late.') : t('The last backup failed.'),
        [lastBackup(backup), ' ', user(backup.Error)],
      ),
    );
  }
  return problems;
}

export function NowPage() {
  const isOperator = may('operator:read');
  const [services, nodes, flapping, servers, certificates, backup, applied] = useLive([
    `list/services?status=failing&limit=${SHOWN_MAX}`,
    `list/nodes?status=failing&limit=${SHOWN_MAX}`,
    `list/checks?status=flapping&limit=${SHOWN_MAX}`,
    isOperator && 'operator/autopilot/state',
    isOperator && !isAway && 'operator/certificates',
    isOperator && 'operator/backup',
    'kv/?applied&failed',
  ]);
  useKeptFocus();
  /** @param {Service} service */
  const isNamed = (service) =>
    nodes.data?.Rows.some((/** @type {CatalogNode} */ node) => isDueTo(service, node));
  /** @type {NodeProgress[]} */
  const reports = applied.data?.Nodes ?? [];
  const refusing = reports.filter((it) => it.State === 'failed');
  const problems = [
    ...ofCluster(servers, certificates.data, backup.data),
    ...ofList(
      { Rows: refusing.slice(0, SHOWN_MAX), Total: refusing.length },
      ofRefusal,
      (n) => t('{n} more nodes cannot apply their configuration.', { n }),
      viewLink('', { mode: 'applied' }),
    ),
    ...ofList(
      nodes.data,
      (row) => ofNode(row, services.data?.Rows ?? []),
      (n) => t('{n} more nodes fail.', { n }),
      link('nodes'),
    ),
    ...ofList(
      services.data,
      (row) => (isNamed(row) ? [] : ofService(row)),
      (n) => t('{n} more services fail.', { n }),
      link('services'),
    ),
    ...ofList(flapping.data, ofFlapping, (n) => t('{n} more checks are flapping.', { n }), ''),
  ].sort((one, other) => Number(other.status === 'critical') - Number(one.status === 'critical'));
  const count = problems.reduce((total, it) => total + (it.count ?? 1), 0);
  const lists = [services, nodes, flapping];
  const isBlind =
    settings.hasAcl && [nodes, services].some((it) => it.data && !sum(it.data.Counts));
  const isPartial = lists.some((it) => it.isPartial) || lacks('operator:read');
  const all = [...lists, servers, certificates, backup];
  const isWell =
    !isBlind &&
    all.every((it) => !it.error) &&
    lists.every((it) => it.data) &&
    (servers.data || lacks('operator:read'));
  const title = count
    ? t('{n} thing needs you|{n} things need you', { n: count })
    : isWell
      ? isPartial
        ? t('All you can see is healthy')
        : t('All is well')
      : t('Now');
  return html`
    <${Head} title=${title} />
    ${refusal(lists.find((it) => it.error) ?? [certificates, backup].find((it) => it.error) ?? {})}
    ${
      isBlind &&
      html`
        <div class="notice">
          <p>
            ${
              token.value
                ? t('This token cannot read services: it needs node:read and service:read.')
                : t('Access control is on.')
            }
          </p>
          ${loginHint()}
        </div>
      `
    }
    <${RunningPushes} prefix="" />
    <${KnownServices} />
    <ul class="problems">
      ${problems.map(
        (it) => html`
          <li key=${it.id} class=${it.status}>
            ${state(it.status)}
            <p>
              ${it.what}
              <br />
              <span class="quiet">${it.why}</span>
            </p>
            ${
              it.href &&
              html`
                <a href=${it.href}>${it.count ? t('Show all') : t('Show why')}</a>
              `
            }
          </li>
        `,
      )}
    </ul>
    ${
      services.data &&
      nodes.data &&
      !isBlind &&
      html`
        <ul class="tiles">
          ${tile(link('services'), t('Services'), services.data.Counts)}
          ${tile(link('nodes'), t('Nodes'), nodes.data.Counts)}
          ${
            servers.data &&
            html`
              <li>
                <a href=${link('cluster')}>${t('Servers')}</a>
                <b>${Object.keys(servers.data.Servers).length}</b>
                ${!servers.error && tolerance(servers.data)}
              </li>
            `
          }
          ${
            backup.data !== undefined &&
            html`
              <li>
                <a href=${link('cluster')}>${t('Backups')}</a>
                ${lastBackup(backup.data)}
              </li>
            `
          }
        </ul>
      `
    }
    <${LatestChanges} key=${token.value} />
    ${
      !isBlind &&
      lacks('operator:read') &&
      html`
        <h2>${t('Servers, certificates and backups')}</h2>
        ${needs('operator:read')}
      `
    }
  `;
}

/** @param {string} href @param {string} title @param {Counts} counts */
const tile = (href, title, counts) => html`
  <li>
    <a href=${href}>${title}</a>
    <b>${number(sum(counts))}</b>
    ${t('{n} passing', { n: counts.Passing })}
  </li>
`;
