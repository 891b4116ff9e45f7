// The cluster of troubles.test.js while all is well: three servers and two client agents in east,
// one server in west, and a mesh in which web calls api all the time.
import { execFile, spawn } from 'node:child_process';
import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';

import { ACL, Agent, PROGRAM, ROOT_TOKEN, folder, newAddress, range, until } from '../agents.js';

const CALL_INTERVAL_MS = 200;
const UPSTREAM_PORT = 9191;
const COMMON = `primary_datacenter = "east" connect { enabled = true }
  ${ACL.replace('tokens {', `enable_token_replication = true tokens { replication = "${ROOT_TOKEN}"`)}`;

/** Runs a command to its end. */
const run = (args, options) =>
  new Promise((done) =>
    execFile(PROGRAM, args, options, (error, output) => done({ code: error?.code ?? 0, output })),
  );

const fileOf = (name) => join(folder, `${name}.hcl`);

/** An agent whose file of settings a test can change. */
function start(name, { flags, hcl, address, file = '' }) {
  writeFileSync(fileOf(name), file);
  const all = { flags: `${flags} -config-file=${fileOf(name)}`, hcl: `${COMMON}\n${hcl}`, address };
  return Agent.start(name, all);
}

async function reload(agent, hcl) {
  writeFileSync(fileOf(agent.name), hcl);
  await agent.put('agent/reload');
}

/** A node refuses files that contain the word "bad". */
const syncBlock = (node, prefix) => `sync {
  token = "${ROOT_TOKEN}" prefix = "${prefix}/" folder = "${join(folder, node, prefix)}"
  check = ["sh", "-c", "! grep -rq bad $0", "{}"] }`;

async function startAgents(certificate) {
  const [westAddress, ...addresses] = range(4).map(newAddress);
  const inEast = `-datacenter=east ${addresses.map((it) => `-retry-join=${it}`).join(' ')}`;
  const joinWan = `retry_join_wan = ${JSON.stringify([westAddress, ...addresses])}
    retry_interval_wan = "1s"`;
  const ofServer = `${joinWan} kv_replication { "shared/" = "west" }`;
  const ofClient = (name) => `${syncBlock(name, 'app')}\n${syncBlock(name, 'staged')}`;
  const all = await Promise.all([
    start('w1', {
      flags: '-datacenter=west -server -bootstrap-expect=1',
      hcl: joinWan,
      address: westAddress,
    }),
    start('c1', { flags: inEast, hcl: ofClient('c1') }),
    start('c2', { flags: inEast, hcl: ofClient('c2'), file: certificate }),
    ...addresses.map((address, n) =>
      start(`s${n + 1}`, {
        flags: `${inEast} -server -bootstrap-expect=3`,
        hcl: ofServer,
        address,
      }),
    ),
  ]);
  const [west, home, other, ...servers] = await Promise.all(all.map((agent) => agent.ready()));
  return { west, home, other, servers };
}

async function register({ home, other, servers }, applicationPort) {
  const add = (agent, service) => agent.put('agent/service/register', service);
  const inMesh = (Name, SidecarService, more) =>
    add(home, { Name, Port: applicationPort, Connect: { SidecarService }, ...more });
  const upstream = {
    DestinationName: 'api',
    LocalBindAddress: home.address,
    LocalBindPort: UPSTREAM_PORT,
  };
  const passing = { TTL: '1h', Status: 'passing' };
  await home.put('config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' });
  await home.put('connect/intentions/exact?source=web&destination=api', { Action: 'allow' });
  await inMesh('cache', { Port: 21100, Check: { TCP: `${home.address}:21100`, Interval: '1s' } });
  await Promise.all([
    inMesh('web', { Proxy: { Upstreams: [upstream] } }),
    inMesh('api', {}, { Check: passing }),
    inMesh('pay', {}),
    add(other, { Name: 'mail' }),
    add(other, { Name: 'search' }),
    other.put('agent/check/register', { Name: 'load', ...passing }),
    ...servers.map((server) => add(server, { Name: 'metrics' })),
    home.put('kv/app/setting', 'good'),
    home.put('kv/staged/setting', 'good'),
  ]);
}

/** Makes a certificate for a year and one for five days, and returns the settings for each. */
async function createCertificates() {
  const settings = {};
  for (const [name, days] of Object.entries({ long: 365, short: 5 })) {
    const place = join(folder, name);
    mkdirSync(place);
    await run(['tls', 'ca', 'create'], { cwd: place });
    await run(['tls', 'cert', 'create', '-client', `-days=${days}`], { cwd: place });
    const file = join(place, 'dc1-client-consul-0');
    const { validTo } = new X509Certificate(readFileSync(`${file}.pem`));
    settings[name] = {
      end: new Date(validTo).toISOString().slice(0, 10),
      hcl: `ports { https = 8501 }
        tls { https { cert_file = "${file}.pem" key_file = "${file}-key.pem" } }`,
    };
  }
  return settings;
}

/** Copies the program with a higher version in it. Returns a function that starts a client agent
 * of that, and returns one that makes it leave. */
async function prepareNewerAgent(server) {
  const version = (await run(['version'])).output.match(/v(\d+\.\d+\.\d+)/)[1];
  const bytes = readFileSync(PROGRAM);
  for (let at = bytes.indexOf(version); at >= 0; at = bytes.indexOf(version, at + 1))
    bytes.write('9', at);
  const program = join(folder, 'tribune');
  writeFileSync(program, bytes, { mode: 0o700 });
  const address = newAddress();
  const flags = {
    node: 'c3',
    datacenter: 'east',
    bind: address,
    client: address,
    'retry-join': server.address,
    'data-dir': join(folder, address),
    hcl: COMMON,
  };
  const args = Object.entries(flags).map(([name, value]) => `-${name}=${value}`);
  return () => {
    const child = spawn(program, ['agent', ...args], { stdio: 'ignore' });
    child.unref();
    process.on('exit', () => child.kill('SIGKILL'));
    return () => child.kill('SIGINT');
  };
}

/** Starts a client agent that insists on TLS, which the servers lack. Returns its repair. */
async function startCutOffAgent(server) {
  const authority = join(folder, 'long', 'consul-agent-ca.pem');
  const agent = await start('c4', {
    flags: `-datacenter=east -retry-join=${server.address}`,
    hcl: '',
    file: `tls { internal_rpc { ca_file = "${authority}" verify_outgoing = true } }`,
  });
  return async () => {
    writeFileSync(fileOf(agent.name), '');
    await agent.kill();
    await agent.restart();
  };
}

export async function startSite() {
  const certificates = await createCertificates();
  const agents = await startAgents(certificates.long.hcl);
  const { home, other } = agents;
  const env = { CONSUL_HTTP_ADDR: home.url, CONSUL_HTTP_TOKEN: ROOT_TOKEN };

  let responseStatus = 200;
  const application = createServer((_, response) => response.writeHead(responseStatus).end());
  await once(application.listen(0, '127.0.0.1'), 'listening');
  await register(agents, application.address().port);

  const proxies = {};
  const stopProxies = () => Object.values(proxies).forEach((proxy) => proxy.kill('SIGKILL'));
  process.on('exit', stopProxies);
  function startProxy(service) {
    const args = ['connect', 'proxy', `-sidecar-for=${service}`];
    proxies[service] = spawn(PROGRAM, args, { env, stdio: 'ignore' });
  }
  ['web', 'api', 'pay', 'cache'].forEach(startProxy);
  const call = () => fetch(`http://${home.address}:${UPSTREAM_PORT}/`);
  await until('web reaches api', async () => (await call()).ok);
  // A call that gets no response is the sidecar's to count.
  const calling = setInterval(() => call().then((it) => it.text(), String), CALL_INTERVAL_MS);

  return {
    ...agents,
    proxies,
    startProxy,
    reload,
    prepareNewerAgent: () => prepareNewerAgent(home),
    startCutOffAgent: () => startCutOffAgent(home),
    run: (...args) => run(args, { env }),
    setResponseStatus: (status) => (responseStatus = status),
    shortCertificateEnd: certificates.short.end,
    useCertificate: (name) => reload(other, certificates[name].hcl),
    stop() {
      clearInterval(calling);
      stopProxies();
      application.close().closeAllConnections();
    },
  };
}
