// esbuild leaves an ESM bundle without `require`, but grpc-js loads the modules of Node.js with it. The bundle looks
// for a global one, so this module must be loaded before grpc-js. It changes nothing outside such a bundle.

try {
  require("node:module");
} catch {
  // The packages that are left out of the bundle are found from the program's file.
  const program = process.getBuiltinModule("node:path").resolve(process.argv[1] ?? "program");
  globalThis.require = process.getBuiltinModule("node:module").createRequire(program);
}
