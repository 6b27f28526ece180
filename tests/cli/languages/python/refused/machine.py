"""The build refuses each line of `apply`, and no other line."""

import asyncio
import socket
import subprocess as processes
from threading import Thread

from wit_world import exports


class Behavior(exports.Behavior):
    def apply(self, context, input):
        from pydantic import BaseModel
        import absent
        import ssl
        import at_import.clock
        import at_import.date
        import at_import.random
        import at_import.generator
        import at_import.identifier
        import at_import.host
        import at_import.file
        import at_import.syntax
        asyncio.run(None)
        Thread()
        socket.socket()
        processes.run(["true"])

    def query(self, view, request):
        try:
            import optional
        except ImportError:
            return ""


def main():
    import only_for_the_script


if __name__ == "__main__":
    main()
