// Connects the commands and queries that a typed machine exports with the host. `statehouse module build` overwrites
// this file each time.

import * as events from "statehouse:machine/events@0.1.0";
import * as identity from "statehouse:machine/identity@0.1.0";
import * as leases from "statehouse:machine/leases@0.1.0";
import * as store from "statehouse:machine/store@0.1.0";

import * as machine from "FOLDER/machine.js";
import { connect } from "FOLDER/statehouse/guest.js";

export const behavior = connect(machine, { events, identity, leases, store });
