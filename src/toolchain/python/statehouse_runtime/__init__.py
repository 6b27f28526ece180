"""Prepares Python to run as a machine. `statehouse module build` overwrites these files each time.

componentize-py imports the entry module during the build, with the project's folders mounted, and saves the
interpreter's memory as the component. Every instance starts from that memory, and has no files.

- `layout`: the mounted folders; `archive`: compressed files; `files`: a read-only file system of archives
- `standard_library`, `contents`: the archives of the standard library, and of everything else
- `importer`: imports from these files; `scan`: finds the imports and calls inside the project's functions
- `determinism`: clocks and random numbers; `unsupported`: threads, sockets and the like
- `strftime`: formats times as on Linux; `heap`: makes instances cheap
- `errors`: messages; `bindings`: the functions that the host offers and calls
- `builtin`: replaces built-in functions; `build`: the order of steps
"""
