"""Drives Nacos' Python client. `clients.py` describes the calls."""

import os
import sys
from typing import Any

from aiohttp import web
from v2 import nacos


class Client:
    """Each method is one call."""

    async def connect(self, call: dict) -> bool:
        settings = nacos.ClientConfig(
            server_addresses=",".join(call["servers"]),
            namespace_id=call["namespace"],
            username="application",
            password=call["password"],
        )
        settings.load_cache_at_start = False
        # By default, the client would hide an empty list from the tests.
        settings.update_cache_when_empty = True
        if ca_file := os.environ.get("CA_FILE"):
            settings.server_list = [f"https://{server}" for server in call["servers"]]
            # The client cannot use TLS without a certificate of its own.
            settings.tls_config = nacos.TLSConfig(
                enabled=True,
                ca_file=ca_file,
                cert_file=os.environ["CERT_FILE"],
                key_file=os.environ["KEY_FILE"],
            )
        self.namespace = call["namespace"]
        self.watches: dict[str, list] = {}
        self.naming = await nacos.NacosNamingService.create_naming_service(settings)
        self.config = await nacos.NacosConfigService.create_config_service(settings)
        return True

    async def register(self, call: dict) -> bool:
        return await self.naming.register_instance(nacos.RegisterInstanceParam(**instance(call)))

    async def deregister(self, call: dict) -> bool:
        request = nacos.DeregisterInstanceParam(**instance(call))
        return await self.naming.deregister_instance(request)

    async def instances(self, call: dict) -> list:
        request = nacos.ListInstanceParam(**service(call), subscribe=False, healthy_only=None)
        return [found.model_dump() for found in await self.naming.list_instances(request)]

    async def services(self, call: dict) -> list[str]:
        request = nacos.ListServiceParam(
            namespace_id=self.namespace, group_name=call["group"], page_size=1000
        )
        return (await self.naming.list_services(request)).services

    async def subscribe(self, call: dict) -> bool:
        events = self.watches.setdefault(call["watch"], [])

        async def record(instances: list) -> None:
            events.append([found.model_dump() for found in instances])

        request = nacos.SubscribeServiceParam(**service(call), subscribe_callback=record)
        await self.naming.subscribe(request)
        return True

    async def publish(self, call: dict) -> bool:
        request = nacos.ConfigParam(**config(call), content=call["content"], cas_md5=call["casMd5"])
        return await self.config.publish_config(request)

    async def read(self, call: dict) -> str:
        content = await self.config.get_config(nacos.ConfigParam(**config(call)))
        # When the client falls back on its local copy, it returns that with its encryption key.
        return content[0] if isinstance(content, tuple) else content

    async def remove(self, call: dict) -> bool:
        return await self.config.remove_config(nacos.ConfigParam(**config(call)))

    async def listen(self, call: dict) -> bool:
        events = self.watches.setdefault(call["watch"], [])

        async def record(namespace: str, group: str, data_id: str, content: str) -> None:
            events.append(content)

        await self.config.add_listener(**config(call), listener=record)
        return True

    async def events(self, call: dict) -> list:
        return self.watches[call["watch"]]


def service(call: dict) -> dict[str, Any]:
    return {
        "service_name": call["service"],
        "group_name": call["group"],
        "clusters": call.get("clusters", []),
    }


def instance(call: dict) -> dict[str, Any]:
    return {**service(call), **call["instance"], "cluster_name": call["instance"]["clusterName"]}


def config(call: dict) -> dict[str, str]:
    return {"data_id": call["dataId"], "group": call["group"]}


def main() -> None:
    clients: dict[str, Client] = {}

    async def respond(request: web.Request) -> web.Response:
        call = await request.json()
        client = clients.setdefault(call["client"], Client())
        try:
            return web.json_response(await getattr(client, request.match_info["name"])(call))
        except Exception as error:
            return web.Response(status=500, text=f"{type(error).__name__}: {error}")

    application = web.Application()
    application.router.add_post("/{name}", respond)
    web.run_app(application, host="127.0.0.1", port=int(sys.argv[1]))


if __name__ == "__main__":
    main()
