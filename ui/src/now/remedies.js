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
      return replaceToken(Token, values);
    case 'permission-denied':
      return rich('Add the missing permission to that token on {machine}.', values);
    case 'intention-denies':
      return t('Allow the calls with an intention, or remove the upstream from the caller.');
    case 'datacenter-unreachable':
      return t('Check that its servers run, and test the links to them.');
    case 'overloaded':
      return t('Reduce the load, or raise the limit that the error names.');
    case 'connection-refused':
      if (problem.Kind !== 'requests-failing') return undefined;
      return t('Make the application listen at the registered address and port, or correct them.');
    case 'error-status':
      return t('The application’s own log has the details.');
    case 'port-in-use':
      return rich('Free the port on {machine}, or choose another.', values);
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
      return rich(
        'Correct the clock on {machine}. Certificates and tokens are checked by it.',
        values,
      );
    case 'name-taken':
      return t('Give one of the two agents another node_name, and restart it.');
    case 'node-renamed':
      return rich(
        'Restore the previous node name or, to keep the new one, delete the file node-token in the data directory on {machine}. Then restart the agent.',
        values,
      );
    case 'invalid-configuration':
      return rich('Correct what the error names on {machine}.', values);
    case 'process-hangs':
      return rich('Restart that process on {machine}.', values);
  }
}

/** @param {string | undefined} use @param {{machine: View}} values */
function replaceToken(use, values) {
  switch (use) {
    case 'agent':
    case 'dns':
      return rich('Set a valid token in {setting} on {machine}.', {
        ...values,
        setting: `acl.tokens.${use}`,
      });
    case 'registration':
      return rich('Register it again on {machine}, with a valid token.', values);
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
