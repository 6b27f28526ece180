// The generated declarations of a client agree with the types that TypeScript infers from its JavaScript.

import * as declared from "./echo.mjs";
import * as inferred from "./inferred.mjs";

declared satisfies typeof inferred;
inferred satisfies typeof declared;
