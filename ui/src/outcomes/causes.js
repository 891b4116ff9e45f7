// Why an attempt has failed, and which part made it, in the reader's language.
import { rich, t, user } from '../text.js';

/** @param {string | undefined} use */
function tokenName(use) {
  switch (use) {
    case 'agent':
      return t('The agent’s token');
    case 'dns':
      return t('The token for DNS');
    case 'registration':
      return t('The token of a service or check');
    case 'balancer':
      return t('The load balancer’s token');
    case 'proxy':
      return t('The proxy’s token');
    case 'watch':
      return t('The token of a watch');
    case 'request':
      return t('The token of a request');
    default:
      return t('A token');
  }
}

/** Nothing for the code `unknown`, or one of a later release.
 * @param {OutcomeCause} cause @returns {View} */
export function observedCause({
  Code,
  Datacenter = '',
  Token,
  Status,
  Seconds = 0,
  Previous = '',
}) {
  switch (Code) {
    case 'no-servers':
      return t('The agent reaches no server.');
    case 'no-leader':
      return t('There is no leader.');
    case 'datacenter-unreachable':
      return rich('No server of the datacenter {name} answers.', { name: user(Datacenter) });
    case 'overloaded':
      return t('A rate limit or a full queue refuses requests.');
    case 'token-not-found':
      return t('{token} does not exist, or has expired.', { token: tokenName(Token) });
    case 'permission-denied':
      return t('{token} lacks a permission.', { token: tokenName(Token) });
    case 'no-instance':
      return t('No usable instance was found.');
    case 'connection-refused':
      return t('The connection is refused.');
    case 'unreachable':
      return t('The address cannot be reached.');
    case 'timed-out':
      return t('No answer arrives in time.');
    case 'connection-lost':
      return t('The connection closes before the answer.');
    case 'error-status':
      return t('The application answers with status {status}.', { status: String(Status) });
    case 'tls-failed':
      return t('The TLS handshake fails.');
    case 'certificate-invalid':
      return t('A certificate has expired, or is not valid yet.');
    case 'port-in-use':
      return t('Another program uses the port.');
    case 'port-forbidden':
      return t('The process may not use the port.');
    case 'address-not-local':
      return t('The machine does not have the address.');
    case 'port-blocked':
      return t('Connections do not arrive at the port.');
    case 'too-many-open-files':
      return t('The limit of open files is reached.');
    case 'disk-full':
      return t('The disk is full, or almost full.');
    case 'disk-read-only':
      return t('The disk is read-only.');
    case 'disk-stalled':
      return t('The disk does not finish writes.');
    case 'file-missing':
      return t('A file is missing.');
    case 'file-forbidden':
      return t('The process may not read or write a file.');
    case 'clock-offset':
      return Seconds < 0
        ? t('The clock is {n} seconds behind.', { n: -Seconds })
        : t('The clock is {n} seconds ahead.', { n: Seconds });
    case 'name-taken':
      return t('Another agent has the same node name.');
    case 'node-renamed':
      return rich('The node was renamed, and its token belongs to the name {name}.', {
        name: user(Previous),
      });
    case 'invalid-configuration':
      return t('The configuration is not valid.');
    case 'not-configured':
      return t('It is no longer in the configuration.');
    case 'process-hangs':
      return t('The process has stopped answering.');
  }
}

/** What a part does. A part of a later release keeps its code. @param {string} part */
export function partName(part) {
  switch (part) {
    case 'dns':
      return t('DNS lookups');
    case 'dns-forwarding':
      return t('forwarded DNS lookups');
    case 'http-api':
      return t('API requests');
    case 'api-lookups':
      return t('API lookups');
    case 'api-access':
      return t('authorization of API requests');
    case 'api-connections':
      return t('connections to the API');
    case 'route':
      return t('requests through a load balancer');
    case 'mesh-calls':
      return t('calls in the mesh');
    case 'consul-agent':
      return t('requests of a Consul agent');
    case 'registry-api':
      return t('requests of Eureka or Nacos clients');
    case 'listener':
      return t('accepting connections');
    case 'anti-entropy':
      return t('updating the catalog');
    case 'checks':
      return t('running health checks');
    case 'server-connection':
      return t('connecting to a server');
    case 'join':
      return t('joining the cluster');
    case 'disk':
      return t('writing to the disk');
    case 'clock':
      return t('comparing the clock');
    case 'reload':
      return t('reloading the configuration');
    case 'certificate':
      return t('keeping a certificate valid');
    case 'balancer-updates':
      return t('updating a load balancer');
    case 'removed-balancer':
      return t('a load balancer that was removed while in use');
    case 'proxy-updates':
      return t('updating a proxy');
    case 'file-sync':
      return t('updating the files of a sync block');
    case 'watch':
      return t('running a watch');
    default:
      return part;
  }
}
