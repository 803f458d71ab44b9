// Prints results as Rust's test binaries do, because `./dev test` reads that format.

import type { TestEvent } from "node:test/reporters";
import { inspect } from "node:util";

export default async function* report(events: AsyncIterable<TestEvent>): AsyncGenerator<string> {
  let passed = 0;
  const failures: string[] = [];
  for await (const event of events) {
    if (event.type === "test:diagnostic") yield `${event.data.message}\n`;
    if ((event.type !== "test:pass" && event.type !== "test:fail") || event.data.skip) continue;
    const name = `typescript::${event.data.name.replace(/\W+/g, "_")}`;
    if (event.type === "test:fail") failures.push(`${name}: ${inspect(event.data.details.error.cause)}\n`);
    else passed++;
    const seconds = (event.data.details.duration_ms / 1_000).toFixed(3);
    yield `test ${name} ... ${event.type === "test:pass" ? "ok" : "FAILED"} <${seconds}s>\n`;
  }
  yield `test result: ${failures.length > 0 ? "FAILED" : "ok"}. ${passed} passed; ${failures.length} failed\n`;
  if (failures.length > 0) yield `failures:\n${failures.join("\n")}`;
}
