// An application with the npm package `eureka-js-client`. It prints its list after every fetch,
// and deregisters on SIGTERM.
const { Eureka } = require("eureka-js-client");

const settings = JSON.parse(process.argv[2]);
const client = new Eureka({
  instance: {
    app: settings.service,
    instanceId: settings.id,
    hostName: "127.0.0.1",
    ipAddr: "127.0.0.1",
    port: { $: settings.port, "@enabled": true },
    vipAddress: settings.service,
    dataCenterInfo: {
      "@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo",
      name: "MyOwn",
    },
    leaseInfo: { renewalIntervalInSecs: 1, durationInSecs: settings.lease_seconds },
    metadata: settings.metadata,
  },
  eureka: {
    // The package's default path has the version in it.
    serviceUrls: { default: settings.urls.map((url) => `${url}/v2/apps/`) },
    heartbeatInterval: 1000,
    registryFetchInterval: 1000,
  },
});

client.on("registryUpdated", () => {
  const services = {};
  for (const service of Object.keys(client.cache.vip)) {
    services[service] = client.getInstancesByVipAddress(service).map((found) => found.instanceId);
  }
  console.log(`list: ${JSON.stringify(services)}`);
});
process.on("SIGTERM", () => client.stop((error) => process.exit(error ? 1 : 0)));
client.start((error) => error && process.exit(1));
