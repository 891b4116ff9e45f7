// What to do about a cause that an agent or a balancer has observed. A cause that shows no remedy
// gets no advice, only the place of the evidence.
import { rich, t, user } from '../text.js';

/** Where the problem is. @param {Problem} problem @returns {View} */
export function machineOf({ Node, Nodes }) {
  if (Nodes && Nodes.Count > 1) return t('each of these nodes');
  return Node ? user(Node) : t('the machine that you asked');
}

/** @param {Problem} problem */
export function evidence(problem) {
  const values = { machine: machineOf(problem) };
  switch (problem.Part) {
    case 'route':
    case 'balancer-updates':
      return rich('The log of the load balancer on {machine} has the details.', values);
    case 'mesh-calls':
      return rich('The log of the proxy on {machine} has the details.', values);
    default:
      return rich('The log of the agent on {machine} has the details.', values);
  }
}

/** @param {OutcomeCause} cause @param {Problem} problem @returns {View} */
export function remedy({ Code, Token }, problem) {
  const values = { machine: machineOf(problem) };
  switch (Code) {
    case 'token-not-found':
      return replaceToken(Token, problem);
    case 'permission-denied':
      return rich('Add the missing permission to that token on {machine}.', values);
    case 'datacenter-unreachable':
      return t('Check that its servers run, and test the links to them.');
    case 'overloaded':
      return t('Reduce the load, or raise the limit that the error names.');
    case 'connection-refused':
    case 'unreachable':
    case 'timed-out':
    case 'connection-lost':
      return repairConnection(Code, problem);
    case 'certificate-invalid':
      return rich(
        'Compare the clock on {machine} with those of the servers. If they agree, replace the certificate.',
        values,
      );
    case 'error-status':
      return t('The application’s own log has the details.');
    case 'port-in-use':
      return rich('Free the port on {machine}, or choose another.', values);
    case 'port-forbidden':
      return rich(
        'Choose a port above 1023, or let the process on {machine} use low ports.',
        values,
      );
    case 'address-not-local':
      return rich('Choose an address that {machine} has.', values);
    case 'port-blocked':
      return rich('Find what keeps connections from that port on {machine}.', values);
    case 'too-many-open-files':
      return rich('Raise the limit of open files on {machine}.', values);
    case 'disk-full':
      return rich('Free some space on {machine}, but keep the agent’s own files.', values);
    case 'disk-read-only':
      return rich('Make the disk on {machine} writable again.', values);
    case 'disk-stalled':
      return rich('Repair the disk on {machine}, or relieve it of other load.', values);
    case 'file-missing':
      return rich('Restore the file or the directory on {machine}.', values);
    case 'file-forbidden':
      return rich('Correct the owner or the mode of the file on {machine}.', values);
    case 'clock-offset':
      return rich('Correct the clock on {machine}. Certificates and tokens expire by it.', values);
    case 'name-taken':
      return t('Give one of the two agents another node_name, and restart it.');
    case 'node-renamed':
      return rich(
        'Restore the previous node name or, to keep the new one, delete the file node-token in the data directory on {machine}. Then restart the agent.',
        values,
      );
    case 'invalid-configuration':
      return rich('Correct what the error names on {machine}.', values);
    case 'not-configured':
      return rich(
        'Restore its configuration on {machine}, and reload. If you removed it on purpose, mute this problem.',
        values,
      );
    case 'process-hangs':
      if (problem.ServiceID)
        return rich('Restart the proxy {id} on {node}.', {
          id: user(problem.ServiceID),
          node: user(problem.Node ?? ''),
        });
      return rich('Restart that process on {machine}.', values);
  }
}

/** @param {string} code That of the cause. @param {Problem} problem @returns {View} */
function repairConnection(code, problem) {
  const { Kind, Part = '' } = problem;
  const isRefused = code === 'connection-refused';
  if (isRefused && Kind === 'requests-failing')
    return t('Make the application listen at the registered address and port, or correct them.');
  if (isRefused && Kind === 'calls-failing')
    return t(
      'Make the proxy or the application listen at the address in the error. A sidecar connects to its local_service_address, which is 127.0.0.1 by default.',
    );
  const isAboutServers =
    ['no-servers', 'node-cut-off'].includes(Kind) || Part === 'server-connection';
  if (isAboutServers && code !== 'connection-lost')
    return rich('See whether the servers run, and whether {machine} can reach their server port.', {
      machine: machineOf(problem),
    });
  if (!isRefused && ['route', 'mesh-calls'].includes(Part))
    return t('See whether the instance in the error answers requests, and read its log.');
}

/** @param {string | undefined} use @param {Problem} problem */
function replaceToken(use, problem) {
  const values = { machine: machineOf(problem) };
  switch (use) {
    case 'agent':
    case 'dns':
      return rich('Create a token with “{create}”, and set it on {machine} with “{set}”.', {
        ...values,
        create: `tribune acl token create ${use === 'dns' ? '-templated-policy=builtin/dns' : '-node-identity=NODE:DATACENTER'}`,
        set: `tribune acl set-agent-token ${use}`,
      });
    case 'registration':
      return problem.Service
        ? rich('Register {name} again on {machine}, with a valid token.', {
            ...values,
            name: user(problem.Service),
          })
        : rich('Register the check again on {machine}, with a valid token.', values);
    case 'balancer':
      return rich('Give the load balancer on {machine} a valid token.', values);
    case 'proxy':
      return rich('Restart the proxy on {machine} with a valid token.', values);
    case 'request':
      return rich('Give the application that calls {machine} a valid token.', values);
    default:
      return rich('Replace that token on {machine}.', values);
  }
}
