"""Runs the function that a command names, such as `portable.time_zones`, and answers its result."""

import impossible
import inputs
import portable
from wit_world import exports


class Behavior(exports.Behavior):
    def apply(self, context, input):
        module, _, name = input.value.decode().partition(".")
        module = {"impossible": impossible, "inputs": inputs, "portable": portable}.get(module)
        return ascii(getattr(module, name)()) if module else ""

    def query(self, view, request):
        return ""
