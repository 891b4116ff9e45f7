"""An application with `py-eureka-client`, which reads only XML.

It prints its list once a second, and deregisters on SIGTERM.
"""

import json
import signal
import sys

from py_eureka_client import eureka_client


def main() -> None:
    settings = json.loads(sys.argv[1])
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    client = eureka_client.init(
        eureka_server=",".join(settings["urls"]),
        app_name=settings["service"],
        instance_id=settings["id"],
        instance_host="127.0.0.1",
        instance_ip="127.0.0.1",
        instance_port=settings["port"],
        renewal_interval_in_secs=1,
        duration_in_secs=settings["lease_seconds"],
        metadata=settings["metadata"],
    )
    while not signal.sigtimedwait([signal.SIGTERM], 1):
        services = {
            application.name.lower(): [found.instanceId for found in application.up_instances]
            for application in client.applications.applications
        }
        print(f"list: {json.dumps(services)}", flush=True)
    eureka_client.stop()


if __name__ == "__main__":
    main()
