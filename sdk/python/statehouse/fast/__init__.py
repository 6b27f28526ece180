"""Generates code for a machine's own types at import, as `dataclasses` does. It needs much less fuel.

The code handles only canonical JSON and values of exactly the declared classes. It leaves everything else to
the general codecs, before it has had any effect, so results and error messages do not depend on it.
"""
