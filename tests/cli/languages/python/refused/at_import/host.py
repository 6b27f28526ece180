from wit_world.imports import store

SUM = store.get(b"sum")
