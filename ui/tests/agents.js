// Starts agents as processes, each on an address of its own, and fills them with data.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

export const PROGRAM =
  process.env.TRIBUNE ?? fileURLToPath(new URL('../../target/debug/tribune', import.meta.url));
const DEADLINE_MS = 60_000;

export const ROOT_TOKEN = '6f1c3b52-0d7e-4a49-9c55-2b8e7d10a3f4';
export const ACL = `acl { enabled = true default_policy = "deny"
  tokens { initial_management = "${ROOT_TOKEN}" agent = "${ROOT_TOKEN}" } }`;

const running = new Set();
export const folder = mkdtempSync(join(tmpdir(), 'tribune-ui-'));
/** Test files run side by side, so each takes its loopback addresses from its process id. */
const NETWORK = `127.${1 + (Math.floor(process.pid / 256) % 254)}.${process.pid % 256}`;
let addresses = 0;
export const newAddress = () => `${NETWORK}.${++addresses}`;

process.on('exit', () => {
  running.forEach((child) => child.kill('SIGKILL'));
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});

/** Waits until `probe` returns something true, and returns that. */
export async function until(what, probe) {
  let last;
  for (const end = Date.now() + DEADLINE_MS; Date.now() < end; await sleep(100)) {
    last = await Promise.resolve()
      .then(probe)
      .catch((error) => error);
    if (last && !(last instanceof Error)) return last;
  }
  throw new Error(`timed out: ${what}`, { cause: last });
}

export class Agent {
  /** Starts one. `flags` is a text; without it, this is a single server in memory. */
  static start(name, { flags = '-dev', hcl = '', address = newAddress() } = {}) {
    const data = flags.includes('-dev') ? [] : [`-data-dir=${join(folder, address)}`, '-ui'];
    const dir = process.env.UI_DIR ? [`-ui-dir=${process.env.UI_DIR}`] : [];
    const args = [
      'agent',
      `-node=${name}`,
      `-bind=${address}`,
      `-client=${address}`,
      '-log-level=err',
      ...flags.split(' '),
      ...data,
      ...dir,
      `-hcl=${hcl}`,
    ];
    const token = hcl.includes(ROOT_TOKEN) ? ROOT_TOKEN : '';
    return Object.assign(new Agent(), {
      name,
      address,
      args,
      token,
      url: `http://${address}:8500`,
    }).restart();
  }

  async restart() {
    this.child = spawn(PROGRAM, this.args, { stdio: ['ignore', 'ignore', 'inherit'] });
    this.child.unref();
    running.add(this.child);
    await until(`${this.name} answers`, () => fetch(`${this.url}/v1/status/leader`));
    return this;
  }

  async kill() {
    if (!running.delete(this.child)) return;
    this.child.ref();
    this.child.kill('SIGKILL');
    await once(this.child, 'exit');
  }

  /** Waits until the catalog has this node. */
  async ready() {
    await until(`${this.name} is registered`, () => this.get(`catalog/node/${this.name}`));
    return this;
  }

  send(method, path, body, token = this.token) {
    const isRaw = body === undefined || typeof body === 'string' || body instanceof Uint8Array;
    const headers = { 'X-Consul-Token': token };
    return fetch(`${this.url}/v1/${path}`, {
      method,
      headers,
      body: isRaw ? body : JSON.stringify(body),
    });
  }

  async call(method, path, body, token) {
    const answer = await this.send(method, path, body, token);
    const text = await answer.text();
    if (!answer.ok && (answer.status !== 404 || text))
      throw new Error(`${method} ${path}: ${answer.status} ${text}`);
    return text && !path.endsWith('?raw') ? JSON.parse(text) : text;
  }

  get = (path, token) => this.call('GET', path, undefined, token);
  put = (path, body) => this.call('PUT', path, body);

  async transact(ops) {
    for (let at = 0; at < ops.length; at += 120) await this.put('txn', ops.slice(at, at + 120));
  }

  /** An instance with one check, on a node without an agent. */
  register(
    service,
    {
      node = 'n1',
      id = service,
      status = 'passing',
      output = '',
      tags = [],
      address = '10.0.0.1',
    } = {},
  ) {
    return this.put('catalog/register', {
      Node: node,
      Address: address,
      Service: { ID: id, Service: service, Port: 8080, Tags: tags },
      Check: {
        CheckID: `service:${id}`,
        Name: 'answers',
        ServiceID: id,
        Status: status,
        Output: output,
      },
    });
  }

  /** The sidecar of an instance that is in the catalog. No proxy runs. */
  addSidecar(service, { node, id = service, upstreams }) {
    const Upstreams = upstreams.map((name, n) => ({
      DestinationName: name,
      LocalBindPort: 9000 + n,
    }));
    return this.put('catalog/register', {
      Node: node,
      SkipNodeUpdate: true,
      Service: {
        Kind: 'connect-proxy',
        ID: `${id}-sidecar-proxy`,
        Service: `${service}-sidecar-proxy`,
        Port: 21000,
        Proxy: { DestinationServiceName: service, DestinationServiceID: id, Upstreams },
      },
    });
  }

  /** Reports these counts for each of the callers, as the sidecar of the service would. */
  reportCalls(service, callers, { requests = 0, errors = 0, denied = 0 }) {
    const calls = { requests, errors, denied, was_allowed: requests > 0 };
    return this.put('agent/connect/report', {
      Calls: [service, callers.map((name) => [name, calls])],
    });
  }

  /** Services with one instance each, on a hundred nodes. One in a hundred fails. */
  async addServices(count) {
    const nodes = range(Math.min(count, 100)).map((n) => ({
      Node: { Verb: 'set', Node: { Node: `node-${n}`, Address: `10.1.0.${n}` } },
    }));
    await this.transact([
      ...nodes,
      ...range(count).flatMap((n) => [
        {
          Service: {
            Verb: 'set',
            Node: `node-${n % 100}`,
            Service: {
              ID: `service-${n}`,
              Service: `service-${n}`,
              Port: 9000 + n,
              Tags: [`v${n % 7}`],
            },
          },
        },
        checkOf(n, n % 100 === 99 ? 'critical' : 'passing'),
      ]),
    ]);
  }

  /** Keys in 200 folders. A push for each folder costs less than the many small transactions. */
  async addKeys(count) {
    const folders = range(Math.min(count, 200)).map(() => []);
    for (const n of range(count))
      folders[n % 200].push({
        Key: `app/team-${n % 200}/key-${n}`,
        Value: btoa(`{"number": "n${n}n"}`),
      });
    for (const [team, edits] of folders.entries())
      await this.put(`kv-push/app/team-${team}/`, edits);
  }

  /** The secret of a new token with these rules. */
  async tokenWith(name, Rules) {
    const { ID } = await this.put('acl/policy', { Name: name, Rules });
    return (await this.put('acl/token', { Description: name, Policies: [{ ID }] })).SecretID;
  }
}

export const range = (count) => Array.from({ length: count }, (_, n) => n);

export const checkOf = (n, Status) => ({
  Check: {
    Verb: 'set',
    Check: {
      Node: `node-${n % 100}`,
      CheckID: `check-${n}`,
      Name: 'answers',
      ServiceID: `service-${n}`,
      Status,
      Output: Status === 'passing' ? 'HTTP 200' : 'connection refused',
    },
  },
});

/** Three servers, and client agents with these configurations. */
export async function startCluster(clients, hcl = '') {
  const all = range(3).map(newAddress);
  const joins = all.map((address) => `-retry-join=${address}`).join(' ');
  const servers = await Promise.all(
    all.map((address, n) =>
      Agent.start(`s${n + 1}`, { flags: `-server -bootstrap-expect=3 ${joins}`, address, hcl }),
    ),
  );
  const agents = await Promise.all(
    clients.map((more, n) => Agent.start(`c${n + 1}`, { flags: joins, hcl: `${hcl}\n${more}` })),
  );
  await Promise.all([...servers, ...agents].map((agent) => agent.ready()));
  await until(
    'three healthy voters',
    async () => (await servers[0].get('operator/autopilot/state')).FailureTolerance,
  );
  return { servers, clients: agents };
}

/** One server for each name, with access control. The first datacenter is the primary. */
export async function startDatacenters(names, hclOf = () => '') {
  const addresses = names.map(newAddress);
  const start = (name, n) =>
    Agent.start(`${name}-1`, {
      flags: `-dev -datacenter=${name}`,
      address: addresses[n],
      hcl: `primary_datacenter = "${names[0]}" ${hclOf(name)}
        retry_join_wan = ${JSON.stringify(addresses.slice(0, n))}
        ${ACL.replace('tokens {', `enable_token_replication = true tokens { replication = "${ROOT_TOKEN}"`)}`,
    }).then((agent) => agent.ready());
  const primary = await start(names[0], 0);
  const others = await Promise.all(names.slice(1).map((name, n) => start(name, n + 1)));
  const isJoined = async () => (await primary.get('catalog/datacenters')).length === names.length;
  await until('all have joined', isJoined);
  return [primary, ...others];
}
