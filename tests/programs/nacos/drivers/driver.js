// Drives Nacos' npm client. `clients.py` describes the calls.

const http = require("node:http");
const { json } = require("node:stream/consumers");
const { NacosConfigClient, NacosNamingClient } = require("nacos");

const clients = new Map();
const watches = new Map();

async function connect({ client, servers, namespace, password }) {
  const common = { username: "application", password, ssl: Boolean(process.env.CA_FILE) };
  if (namespace) common.namespace = namespace;
  const logger = { ...console, debug() {} };
  const naming = new NacosNamingClient({ ...common, serverList: servers, logger });
  // The outer class would share one client, with its namespace and password, between all callers.
  const config = new NacosConfigClient.DataClient({ ...common, serverAddr: servers.join(",") });
  config.on("error", console.error);
  await naming.ready();
  clients.set(client, { naming, config });
}

function newWatch(name) {
  watches.set(name, []);
  return (event) => watches.get(name).push(event);
}

const calls = {
  connect,
  register: (call, { naming }) => naming.registerInstance(call.service, call.instance, call.group),
  deregister: (call, { naming }) =>
    naming.deregisterInstance(call.service, call.instance, call.group),
  instances: (call, { naming }) =>
    naming.getAllInstances(call.service, call.group, call.clusters.join(","), false),
  // Only the client's transport can list services.
  services: async (call, { naming }) =>
    (await naming._serverProxy.getServiceList(1, 1000, call.group)).data,
  subscribe: (call, { naming }) =>
    naming.subscribe(
      { serviceName: call.service, groupName: call.group, clusters: call.clusters.join(",") },
      newWatch(call.watch),
    ),
  publish: (call, { config }) => config.publishSingle(call.dataId, call.group, call.content),
  read: (call, { config }) => config.getConfig(call.dataId, call.group),
  remove: (call, { config }) => config.remove(call.dataId, call.group),
  listen({ dataId, group, watch }, { config }) {
    config.subscribe({ dataId, group }, newWatch(watch));
  },
  events: (call) => watches.get(call.watch),
};

async function respond(request, response) {
  try {
    const call = await json(request);
    const result = await calls[request.url.slice(1)](call, clients.get(call.client));
    response.end(JSON.stringify(result === undefined ? true : result));
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
}

http.createServer(respond).listen(Number(process.argv[2]), "127.0.0.1");
