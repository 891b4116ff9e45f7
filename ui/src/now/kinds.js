// Each kind of problem in the reader's language, with the page that explains it.
import { viewLink } from '../keys/versions.js';
import { bold } from '../parts/basics.js';
import { link, linkIn, nodeLink, serviceLink } from '../route.js';
import { rich, t, user } from '../text.js';
import { translatedCause, translatedOutput } from './causes.js';

/** Without `why`, the cause is the server's text, translated.
 * @typedef {{what: View, why?: View, next: View, href?: string}} Wording */

/** A kind of a later release keeps the server's words. @param {Problem} problem @returns {Wording} */
export const wordingOf = (problem) =>
  ofServers(problem) ??
  ofMove(problem) ??
  ofDatacenters(problem) ??
  ofNodes(problem) ??
  ofServices(problem) ??
  ofMesh(problem) ??
  ofConfiguration(problem) ??
  ofFrontDoors(problem) ??
  ofBalancers(problem) ??
  ofUpkeep(problem) ?? { what: user(problem.Summary, 600), next: user(problem.NextStep, 600) };

/** @param {SomeNames} some @param {(name: string) => View} show */
export function nameList({ Names, Count }, show) {
  const names = Names.map((name, at) => [at > 0 && ', ', show(name)]);
  const n = Count - Names.length;
  return n > 0 ? rich('{names} and {n} more', { names, n }) : names;
}

/** @param {Problem} problem */
const instanceValues = ({ ServiceID = '', Node = '', Output = '' }) => ({
  id: user(ServiceID),
  node: user(Node),
  output: translatedOutput(Output),
});

/** @param {Problem} problem */
const instanceOutput = (problem) =>
  rich('Instance {id} on node {node}: {output}', instanceValues(problem));

/** @param {Problem} problem */
const proxyNote = (problem) =>
  rich('Instance {id} on node {node}: {output}', {
    ...instanceValues(problem),
    output: translatedCause(problem.Output ?? ''),
  });

/** @param {Problem} problem */
const checkOutput = (problem) =>
  rich('Check “{check}” of {id} on node {node}: {output}', {
    ...instanceValues(problem),
    check: user(problem.Check ?? ''),
  });

/** @param {Problem} problem @returns {Wording | undefined} */
function ofServers({ Kind, Node = '' }) {
  const [name, href] = [bold(Node), link('cluster')];
  switch (Kind) {
    case 'no-servers':
      return {
        what: t('This agent reaches no server.'),
        next: t('Check the servers, the firewall and TLS. SIGHUP reloads without servers.'),
      };
    case 'no-leader':
      return {
        what: t('The servers have no leader, or this one cannot reach it, so writes fail.'),
        next: t('Start the servers that have failed, or repair the links to them.'),
        href,
      };
    case 'clock-differs':
      return {
        what: rich('The clock of the server {name} differs from the others.', { name }),
        next: t('Correct its clock, because it dates and checks certificates and tokens.'),
        href,
      };
    case 'server-unhealthy':
      return {
        what: rich('The server {name} is not healthy.', { name }),
        next: t('Start or repair it before you stop any other server.'),
        href,
      };
    case 'too-few-servers':
      return {
        what: t('The datacenter has too few servers.'),
        next: t('Add a server, or keep an odd number, set bootstrap_expect to it, and restart.'),
        href,
      };
    case 'disk-failing':
      return {
        what: rich('The disk of the server {name} needs attention.', { name }),
        next: t('Free some space or repair the disk. The server’s log has the details.'),
        href,
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofMove({ Kind, Severity, NextStep = '', Node = '', Nodes }) {
  const [names, href] = [Nodes && nameList(Nodes, bold), link('cluster')];
  const living = names
    ? rich('These servers of Consul are alive: {names}.', { names })
    : t('Consul’s servers are in the gossip pool.');
  switch (Kind) {
    case 'standby':
      if (NextStep.includes('way back')) {
        return {
          what: t('This cluster is in standby, and accepts no writes.'),
          why: t('The mode is withdrawn, and Consul’s servers are in the gossip pool.'),
          next: t(
            'If a move is under way, finish or undo it with tribune migrate run or back. If the way back is complete, you can stop this cluster’s servers.',
          ),
          href,
        };
      }
      return {
        what: t('This cluster is in standby, and accepts no writes.'),
        why: Severity === 'critical' ? t('The gossip pool has no living Consul server.') : living,
        next: NextStep.includes('backup')
          ? t(
              'Move data in with tribune migrate run, or restore a backup and run tribune operator mode -set=serving.',
            )
          : t('If a move is under way, finish or undo it with tribune migrate run or back.'),
        href,
      };
    case 'consul-servers':
      return {
        what: living,
        why: t('Agents may choose them. Writes fail while they could elect a leader.'),
        next: t('Stop them, and keep them from starting again.'),
        href,
      };
    case 'consul-agents-unserved':
      if (NextStep.includes('force-leave')) {
        return {
          what: t('Not all servers serve Consul’s agents.'),
          next: t(
            'If the cluster that you asked is the stray one, stop its servers, and run tribune force-leave for each. Keep the other cluster running.',
          ),
          href,
        };
      }
      return {
        what: t('Not all servers serve Consul’s agents.'),
        why: names
          ? rich('serve_consul_agents is not set on {names}.', { names })
          : t('Consul’s servers have failed, and this cluster was not told to replace them.'),
        next: t('Set serve_consul_agents on every server, and the mode to serving.'),
        href,
      };
    case 'consul-agent-streams':
      return {
        what: rich('Consul’s agent on {name} tries to stream.', { name: bold(Node) }),
        why: t('Its blocking and cached reads of a service’s health fail.'),
        next: t('Set use_streaming_backend = false on Consul’s agents.'),
        href: nodeLink(Node),
      };
    case 'consul-agent-certificate':
      return {
        what: rich('Consul’s agent on {name} needs a certificate.', { name: bold(Node) }),
        why: t('A server has refused its certificate, or refused to sign a new one.'),
        next: t(
          'After a rebuild, restore the backup. Otherwise, find its name in the servers’ logs.',
        ),
        href: nodeLink(Node),
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofDatacenters({ Kind, Datacenter = '' }) {
  const [name, href] = [bold(Datacenter), link('datacenters')];
  switch (Kind) {
    case 'datacenter-unreachable':
      return {
        what: rich('The datacenter {name} does not answer.', { name }),
        why: t('None of its servers answers.'),
        next: t('Check that its servers run, and test the links to them.'),
        href,
      };
    case 'datacenter-no-leader':
      return {
        what: rich('The datacenter {name} has no leader.', { name }),
        why: t('Its server answers, but knows no leader.'),
        next: t('Find the servers that have failed there, and start them again.'),
        href,
      };
    case 'datacenter-name-shared':
      return {
        what: rich('Several clusters are named {name}.', { name }),
        next: t('Stop or rename all but one of them.'),
        href,
      };
    case 'primary-disputed':
      return {
        what: t('The datacenters disagree about which is the primary.'),
        why: t('A token or intention that you delete in one keeps working in the other.'),
        next: t('See which one each names, then finish the move or promote one.'),
        href,
      };
    case 'copy-failing':
      return {
        what: rich('Copying from the datacenter {name} does not keep up.', { name }),
        next: t('Test the links and the replication token.'),
        href,
      };
    case 'copy-differs':
      return {
        what: rich('Some copied rows differ from those in {name}.', { name }),
        next: t('See the rows, and choose which version to keep.'),
        href,
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofNodes(problem) {
  const { Kind, Node = '', Service, Check = '', Output = '', Total = 0, Nodes } = problem;
  const [name, href] = [bold(Node), nodeLink(Node)];
  switch (Kind) {
    case 'node-lost':
      return {
        what: rich(
          'The node {name} is lost, with {n} instance.|The node {name} is lost, with {n} instances.',
          { name, n: Total },
        ),
        why: t('Its agent does not answer.'),
        next: problem.NextStep?.includes('standby')
          ? t(
              'The catalog does not change in standby. Once this cluster serves, start the agent or run tribune force-leave.',
            )
          : t('Start its agent again. If the machine is gone for good, remove the node.'),
        href,
      };
    case 'node-cut-off':
      return {
        what: Nodes
          ? t('At least {n} nodes are cut off, so the catalog may be wrong about them.', {
              n: Nodes.Count,
            })
          : rich('The node {name} is cut off, so the catalog may be wrong about it.', { name }),
        next: t('Check TLS and the firewall; its log has the error. Reload it with SIGHUP.'),
        href,
      };
    case 'node-check-failing':
      return {
        what: rich('A check of the node {name} fails.', { name }),
        why: rich('Check “{check}”: {output}', {
          check: user(Check),
          output: translatedOutput(Output),
        }),
        next: t('Fix what the check reports on that node.'),
        href,
      };
    case 'token-refused':
      return {
        what: rich('The catalog may be wrong about the node {name}.', { name }),
        why: t('A token of its agent, services or checks is refused, so old data stays.'),
        next: t('Find the token. Replace it, or register again with a valid one.'),
        href,
      };
    case 'node-maintenance':
      return {
        what: rich('The node {name} is in maintenance.', { name }),
        why: translatedOutput(Output),
        next: t('When the work is done, end it on that node.'),
        href,
      };
    case 'check-flapping':
      return {
        what: rich('The check {name} on {node} is flapping.', {
          name: bold(Check),
          node: user(Node),
        }),
        why: t('Its status has changed at least four times in ten minutes.'),
        next: t('Find out why it changes, or raise its failures_before_critical.'),
        href: Service ? serviceLink(Service) : href,
      };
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
        why: checkOutput(problem),
        next: t('Fix what the check reports, and see which instances clients still get.'),
        href,
      };
    case 'service-maintenance':
      return {
        what: rich(
          '{name} has an instance in maintenance.|{name} has {n} instances in maintenance.',
          values,
        ),
        why: instanceOutput(problem),
        next: t('When the work is done, end it on that node.'),
        href,
      };
    case 'service-drained':
      return {
        what: rich('{name} has a drained instance.|{name} has {n} drained instances.', values),
        why: instanceOutput(problem),
        next: t('When the work is done, end the drain on the page of the service.'),
        href,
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
        why: checkOutput(problem),
        next: t('Start the proxy on that node, or read its log.'),
        href,
      };
    case 'proxy-failing':
      return {
        what: rich(
          '{name} has a proxy that hangs or cannot open a port.|{name} has {n} proxies that hang or cannot open a port.',
          values,
        ),
        why: proxyNote(problem),
        next: t('Restart a proxy that hangs. Free a port that is taken, or choose another.'),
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
        next: t('Find the step at which the calls fail.'),
        href: Datacenter ? linkIn(Datacenter) : href,
      };
    case 'calls-denied':
      return {
        what: rich('Calls from {names} to {name} are denied.', {
          ...values,
          names: Callers && nameList(Callers, bold),
        }),
        next: t('Allow the calls with an intention, or remove the upstream from the caller.'),
        href,
      };
    case 'proxy-outdated':
      return {
        what: rich(
          '{name} has a proxy that is out of date.|{name} has {n} proxies that are out of date.',
          values,
        ),
        why: proxyNote(problem),
        next: t('Fix what its check says, or restart it, with a new token if needed.'),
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
        next: t('See the error of each node, then correct or undo the change.'),
        href,
      };
    case 'rollout-failed':
      return {
        what: rich('The staged rollout of {prefix} has failed.', { prefix }),
        next: t('Correct the keys, and push them again.'),
        href,
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofFrontDoors({ Kind, Severity, Service = '', Nodes }) {
  const values = { name: bold(Service), names: Nodes && nameList(Nodes, bold) };
  switch (Kind) {
    case 'balancer-failing':
      return {
        what:
          Severity === 'critical'
            ? rich('A load balancer on {names} cannot serve some or all of its routes.', values)
            : rich('A load balancer on {names} may be out of date.', values),
        next: t('Fix the cause. The balancer tries again by itself.'),
      };
    case 'balancer-tags':
      return {
        what: rich('A load balancer on {names} refuses tags of {name}.', values),
        next: t('Correct the tags of the service, or the settings of the balancer.'),
        href: serviceLink(Service),
      };
  }
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofBalancers({ Kind, Severity, Certificate = '', Expires = '', Nodes }) {
  if (Kind !== 'balancer-certificate') return;
  const [name, day, names] = [bold(Certificate), user(Expires), Nodes && nameList(Nodes, bold)];
  const values = { name, day, names };
  const ending =
    Severity === 'critical'
      ? rich('The certificate {name} on {names} has expired or expires today: {day}.', values)
      : rich('The certificate {name} on {names} is valid until {day}.', values);
  return {
    what: Expires ? ending : rich('The certificate {name} on {names} is not available.', values),
    next: t('Fix the cause. The balancer tries again by itself.'),
  };
}

/** @param {Problem} problem @returns {Wording | undefined} */
function ofUpkeep({ Kind, Severity, Cause, Datacenter = '', Expires = '', Count = 0, Nodes }) {
  const [day, href] = [user(Expires), link('cluster')];
  const [isDue, names] = [Severity === 'critical', Nodes && nameList(Nodes, bold)];
  switch (Kind) {
    case 'certificate-expiring':
      return {
        what: isDue
          ? rich('A certificate of {names} has expired or expires today: {day}.', { names, day })
          : rich('A certificate of {names} is valid until {day}.', { names, day }),
        why: t('It has not been renewed or replaced.'),
        next: t('Find its file on that node, replace it, and send the agent SIGHUP.'),
      };
    case 'ca-expiring':
      return {
        what: isDue
          ? rich('The root of the built-in CA has expired or expires today: {day}.', { day })
          : rich('The root of the built-in CA is valid until {day}.', { day }),
        why: t('The leader has not replaced it at half of its life.'),
        next: t('Replace the root. If that fails, the error says why.'),
        href,
      };
    case 'ca-not-valid-yet':
      return {
        what: t('The root of the built-in CA is not valid yet.'),
        next: t('Check the clocks of the servers. Once they are right, replace the root.'),
        href,
      };
    case 'old-root-kept':
      return {
        what: rich('An old root of the built-in CA stays trusted for {name}.', {
          name: bold(Datacenter),
        }),
        why: t('That datacenter does not answer, and may still use the root.'),
        next: t('Bring that datacenter back. If it is gone for good, remove it.'),
        href: link('datacenters'),
      };
    case 'backup-failed':
      return {
        what: t('The last backup failed.'),
        next: t('Repair the destination. The leader tries again within a minute.'),
        href,
      };
    case 'backup-late':
      return {
        what: t('Backups are late.'),
        next: t('Give every server the same backup block, and read the leader’s log.'),
        href,
      };
    case 'releases-differ':
      return {
        what: t('The agents run {n} different releases.', { n: Count }),
        why: Cause.split('; ').map((group, at) => [at > 0 && '; ', translatedCause(group)]),
        next: t('Finish the upgrade, servers first.'),
        href,
      };
  }
}
