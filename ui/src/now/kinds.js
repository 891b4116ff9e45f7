// Each kind of problem in the reader's language, with the page that explains it.
import { viewLink } from '../keys/versions.js';
import { partName } from '../outcomes/causes.js';
import { bold } from '../parts/basics.js';
import { link, linkIn, nodeLink, serviceLink } from '../route.js';
import { rich, t, user } from '../text.js';
import { nameList } from './names.js';

/** @typedef {{what: View, href?: string}} Wording */

/** A kind of a later release keeps the server's words. @param {Problem} problem @returns {Wording} */
export const wordingOf = (problem) =>
  ofServers(problem) ??
  ofMove(problem) ??
  ofDatacenters(problem) ??
  ofNodes(problem) ??
  ofServices(problem) ??
  ofOutcomes(problem) ??
  ofMesh(problem) ??
  ofConfiguration(problem) ??
  ofFrontDoors(problem) ??
  ofUpkeep(problem) ?? { what: user(problem.Summary, 600) };

/** @param {Problem} problem @returns {Wording | undefined} */
function ofServers({ Kind, Node = '', Part }) {
  const [name, href] = [bold(Node), link('cluster')];
  // With a part, the report may come from a client agent.
  const ofMachine = Part ? nodeLink(Node) : href;
  switch (Kind) {
    case 'no-servers':
      return { what: t('This agent reaches no server.') };
    case 'no-leader':
      return {
        what: t('The servers have no leader, or this one cannot reach it, so writes fail.'),
        href,
      };
    case 'clock-differs':
      return {
        what: rich('The clock of {name} differs from the others.', { name }),
        href: ofMachine,
      };
    case 'server-unhealthy':
      return { what: rich('The server {name} is not healthy.', { name }), href };
    case 'too-few-servers':
      return { what: t('The datacenter has too few servers.'), href };
    case 'disk-failing':
      return {
        what: Part
          ? rich('The disk of the node {name} needs attention.', { name })
          : rich('The disk of the server {name} needs attention.', { name }),
        href: ofMachine,
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofMove({ Kind, Node = '' }) {
  const [name, href] = [bold(Node), link('cluster')];
  switch (Kind) {
    case 'standby':
      return { what: t('This cluster is in standby, and accepts no writes.'), href };
    case 'consul-servers':
      return { what: t('Consul’s servers are in the gossip pool.'), href };
    case 'consul-agents-unserved':
      return { what: t('Not all servers serve Consul’s agents.'), href };
    case 'consul-agent-streams':
      return {
        what: rich('Consul’s agent on {name} tries to stream.', { name }),
        href: nodeLink(Node),
      };
    case 'consul-agent-certificate':
      return {
        what: rich('Consul’s agent on {name} needs a certificate.', { name }),
        href: nodeLink(Node),
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofDatacenters({ Kind, Datacenter = '', Reason }) {
  const [name, href] = [bold(Datacenter), link('datacenters')];
  switch (Kind) {
    case 'datacenter-unreachable':
      return { what: rich('The datacenter {name} does not answer.', { name }), href };
    case 'datacenter-no-leader':
      return { what: rich('The datacenter {name} has no leader.', { name }), href };
    case 'datacenter-name-shared':
      return { what: rich('Several clusters are named {name}.', { name }), href };
    case 'primary-disputed':
      return { what: t('The datacenters disagree about which is the primary.'), href };
    case 'copy-failing':
      return { what: rich('Copying from the datacenter {name} does not keep up.', { name }), href };
    case 'copy-differs':
      return {
        what: Reason?.IsDetectedThere
          ? rich('Some copied rows in {name} differ from those here.', { name })
          : rich('Some copied rows differ from those in {name}.', { name }),
        href,
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofNodes({ Kind, Node = '', Service, ServiceID, Check = '', Total = 0, Nodes }) {
  const [name, href] = [bold(Node), nodeLink(Node)];
  switch (Kind) {
    case 'node-lost':
      return {
        what: rich(
          'The node {name} is lost, with {n} instance.|The node {name} is lost, with {n} instances.',
          { name, n: Total },
        ),
        href,
      };
    case 'node-cut-off':
      return {
        what: Nodes
          ? t('At least {n} nodes are cut off, so the catalog may be wrong about them.', {
              n: Nodes.Count,
            })
          : rich('The node {name} is cut off, so the catalog may be wrong about it.', { name }),
        href,
      };
    case 'node-check-failing':
      return { what: rich('A check of the node {name} fails.', { name }), href };
    case 'token-refused':
      return { what: rich('The catalog may be wrong about the node {name}.', { name }), href };
    case 'node-maintenance':
      return { what: rich('The node {name} is in maintenance.', { name }), href };
    case 'check-flapping': {
      const values = { name: bold(Check), id: bold(ServiceID ?? ''), node: user(Node) };
      return {
        what: ServiceID
          ? rich('The check {name} of {id} on {node} is flapping.', values)
          : rich('The check {name} on {node} is flapping.', values),
        href: Service ? serviceLink(Service) : href,
      };
    }
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofServices(problem) {
  const { Kind, Service = '', Count = 0, Total = 0, Unavailable } = problem;
  const [values, href] = [{ name: bold(Service), n: Count, total: Total }, serviceLink(Service)];
  switch (Kind) {
    case 'service-failing':
      return {
        what: Unavailable
          ? rich('{name} has no healthy instance.', values)
          : rich(
              '{name}: {n} of {total} instances does not pass.|{name}: {n} of {total} instances do not pass.',
              values,
            ),
        href,
      };
    case 'service-maintenance':
      return {
        what: rich(
          '{name} has an instance in maintenance.|{name} has {n} instances in maintenance.',
          values,
        ),
        href,
      };
    case 'service-drained':
      return {
        what: rich('{name} has a drained instance.|{name} has {n} drained instances.', values),
        href,
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofOutcomes({
  Kind,
  Service = '',
  Node = '',
  Nodes,
  Part = '',
  Activity = '',
  Datacenter,
}) {
  const names = Nodes ? nameList(Nodes, bold) : bold(Node);
  const values = { name: bold(Service), names };
  switch (Kind) {
    case 'service-missing':
      return { what: rich('{name} is missing.', values), href: serviceLink(Service) };
    case 'requests-failing':
      if (Datacenter)
        return {
          what: rich('Requests for {name} in {datacenter} fail on {names}.', {
            ...values,
            datacenter: bold(Datacenter),
          }),
          href: linkIn(Datacenter),
        };
      return {
        what:
          Part === 'dns'
            ? rich('DNS lookups of {name} fail on {names}.', values)
            : rich('Requests for {name} fail at a load balancer on {names}.', values),
        href: serviceLink(Service),
      };
    case 'agent-failing':
      return {
        what: rich('Failing on {node}: {part}.', {
          node: names,
          part: [partName(Part), Activity && [' (', user(Activity), ')']],
        }),
        href: ['route', 'balancer-updates'].includes(Part)
          ? link('balancers/routes')
          : nodeLink(Node),
      };
    case 'reports-missing':
      return {
        what: Activity
          ? rich('The load balancer at {address} on {names} has stopped reporting.', {
              address: user(Activity),
              names,
            })
          : rich('The agent on {names} has stopped reporting.', values),
        href: nodeLink(Node),
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofMesh(problem) {
  const { Kind, Service = '', Datacenter, Count = 0, Unavailable, Callers } = problem;
  const [values, href] = [{ name: bold(Service), n: Count }, serviceLink(Service)];
  switch (Kind) {
    case 'sidecar-failing':
      return {
        what: Unavailable
          ? rich('{name} has no healthy sidecar.', values)
          : rich('{name} has a failing sidecar.|{name} has {n} failing sidecars.', values),
        href,
      };
    case 'proxy-failing':
      return {
        what: rich(
          '{name} has a proxy that hangs or cannot open a port.|{name} has {n} proxies that hang or cannot open a port.',
          values,
        ),
        href,
      };
    case 'calls-failing':
      return {
        what: Datacenter
          ? rich('Calls to {name} in {datacenter} fail.', {
              ...values,
              datacenter: bold(Datacenter),
            })
          : rich('Calls to {name} fail.', values),
        href: Datacenter ? linkIn(Datacenter) : href,
      };
    case 'calls-denied':
      return {
        what: rich('Calls from {names} to {name} are denied.', {
          ...values,
          names: Callers && nameList(Callers, bold),
        }),
        href,
      };
    case 'proxy-outdated':
      return {
        what: rich(
          '{name} has a proxy that is out of date.|{name} has {n} proxies that are out of date.',
          values,
        ),
        href,
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofConfiguration({ Kind, Node = '', Prefix = '', Nodes }) {
  const [prefix, href] = [bold(Prefix || '/'), viewLink(Prefix, { mode: 'applied' })];
  const n = Nodes?.Count ?? 1;
  switch (Kind) {
    case 'configuration-refused':
      return {
        what:
          n === 1
            ? rich('The node {name} cannot apply its configuration from {prefix}.', {
                name: bold(Node),
                prefix,
              })
            : rich('{n} nodes cannot apply their configuration from {prefix}.', { n, prefix }),
        href,
      };
    case 'rollout-failed':
      return { what: rich('The staged rollout of {prefix} has failed.', { prefix }), href };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofFrontDoors(problem) {
  const { Kind, Severity, Service = '', Nodes } = problem;
  const values = { name: bold(Service), names: Nodes && nameList(Nodes, bold) };
  const href = link('balancers/routes');
  switch (Kind) {
    case 'balancer-failing':
      if (problem.Part === 'api-access')
        return { what: rich('A load balancer on {names} has no usable token.', values) };
      return {
        what:
          Severity === 'critical'
            ? rich('A load balancer on {names} cannot serve some or all of its routes.', values)
            : rich('A load balancer on {names} may be out of date.', values),
        href,
      };
    case 'balancer-tags':
      return {
        what: rich('A load balancer on {names} refuses tags of {name}.', values),
        href: serviceLink(Service),
      };
    case 'balancer-certificate':
      return { what: balancerCertificate(problem), href };
  }
}

/** @param {Problem} problem */
function balancerCertificate({ Severity, Certificate = '', Expires = '', Nodes }) {
  const values = {
    name: bold(Certificate),
    day: user(Expires),
    names: Nodes && nameList(Nodes, bold),
  };
  if (!Expires) return rich('The certificate {name} on {names} is not available.', values);
  return Severity === 'critical'
    ? rich('The certificate {name} on {names} has expired or expires today: {day}.', values)
    : rich('The certificate {name} on {names} is valid until {day}.', values);
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofUpkeep({ Kind, Severity, Datacenter = '', Expires = '', Count = 0, Nodes }) {
  const [day, href] = [user(Expires), link('cluster')];
  const [isDue, names] = [Severity === 'critical', Nodes && nameList(Nodes, bold)];
  switch (Kind) {
    case 'certificate-expiring':
      return {
        what: isDue
          ? rich('A certificate of {names} has expired or expires today: {day}.', { names, day })
          : rich('A certificate of {names} is valid until {day}.', { names, day }),
      };
    case 'ca-expiring':
      return {
        what: isDue
          ? rich('The root of the built-in CA has expired or expires today: {day}.', { day })
          : rich('The root of the built-in CA is valid until {day}.', { day }),
        href,
      };
    case 'ca-not-valid-yet':
      return { what: t('The root of the built-in CA is not valid yet.'), href };
    case 'old-root-kept':
      return {
        what: rich('An old root of the built-in CA stays trusted for {name}.', {
          name: bold(Datacenter),
        }),
        href: link('datacenters'),
      };
    case 'backup-failed':
      return { what: t('The last backup failed.'), href };
    case 'backup-late':
      return { what: t('Backups are late.'), href };
    case 'releases-differ':
      return { what: t('The agents run {n} different releases.', { n: Count }), href };
  }
}
