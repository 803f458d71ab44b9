// {name}: an inspector for values that are lines of text.
//
// As a validator, it refuses a value that is longer than the parameter `max-bytes`. As a filter, it leaves such values
// out, and sends only the lines that contain its argument.

const text = (/** @type {Uint8Array} */ bytes) => new TextDecoder().decode(bytes);

// Only a call can read parameters. The top level runs during the build.
function maxBytes() {
  const given = mks.parameter("max-bytes");
  if (given === null) return 1024;
  if (!/^\d+$/.test(text(given))) throw new Error("max-bytes must be a number, such as 1024");
  return Number(text(given));
}

/** @type {mks.Configured} */
export const configured = {
  // Runs before the plugin is installed, and must read every parameter. An exception refuses them.
  check() {
    maxBytes();
  },
};

/** @type {mks.Inspect} */
export const inspect = {
  describe: () => ({ name: "{name}", version: "0.1.0" }),

  // Returns the function that decides about each row. A validator's argument is empty. An exception here refuses it.
  prepare(argument) {
    const wanted = text(argument);
    if (wanted.includes("\n")) throw new Error("the argument must be one line");
    const max = maxBytes();
    return ({ value }) => {
      if (value.length > max) return { tag: "reject", val: `the value is longer than max-bytes, which is ${max}` };
      if (wanted === "") return { tag: "keep" };
      const lines = text(value).split("\n");
      const found = lines.filter((line) => line.includes(wanted));
      if (found.length === 0) return { tag: "reject", val: "no line contains the argument" };
      return { tag: "replace", val: new TextEncoder().encode(found.join("\n")) };
    };
  },
};
