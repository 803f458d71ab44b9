// All tests run in one process, so that they share a cluster. They use the installed package, as a user's program does.

import "./arguments.test.js";
import "./retries.test.js";
import "./overload.test.js";
import "./routing.test.js";
import "./regions.test.js";
import "./frozen.test.js";
import "./keys.test.js";
import "./cursors.test.js";
import "./inspectors.test.js";
import "./data-types.test.js";
import "./transactions.test.js";
import "./locks.test.js";
import "./adapters.test.js";
import "./package.test.js";
import "./released.test.js";
import "./security.test.js";
