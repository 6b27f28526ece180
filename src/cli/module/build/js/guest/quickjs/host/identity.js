// The interface `identity`, with `undefined` for no user.

import * as host from "statehouse:machine/identity@0.1.0";

export function user() {
  return host.user() ?? undefined;
}
