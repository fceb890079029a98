// Import this before the application's modules, so that they find the variables of the node that `useNode` starts.

require("./index.cjs").announce();
