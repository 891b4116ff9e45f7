"""Stands in for systemd with a socket unit: it keeps ports open, and restarts a program.

Usage: service_manager.py PORT,PORT... COMMAND...
"""

import socket
import subprocess
import sys

FIRST_DESCRIPTOR = 3


def main() -> None:
    ports = [int(port) for port in sys.argv[1].split(",")]
    listeners = [socket.create_server(("127.0.0.1", port)) for port in ports]
    descriptors = [listener.fileno() for listener in listeners]
    assert descriptors == list(range(FIRST_DESCRIPTOR, FIRST_DESCRIPTOR + len(ports)))
    script = f'LISTEN_PID=$$ LISTEN_FDS={len(ports)} exec "$@"'
    while True:
        subprocess.run(["sh", "-c", script, "sh", *sys.argv[2:]], pass_fds=descriptors, check=True)


if __name__ == "__main__":
    main()
