package machine

import bindings "example.com/machine-name/gen/host"

// The component's exports call these. The library finds the machine's function for each input.
var Apply, Query = bindings.Apply, bindings.Query
