// {name}: resolves conflicts between concurrent versions of a key.
//
// The result must be deterministic, so that all nodes agree. Use only the versions: no clock, no Math.random.

/** @type {mks.Resolve} */
export const resolve = {
  describe() {
    return { name: "{name}", version: "0.1.0" };
  },

  // Conflict i consists of the rows from ends[i - 1] (0 for the first conflict) up to ends[i] of every column. For each
  // conflict, return the index of the winning row within the conflict, or 0xfffffffe to keep all rows.
  byMetadata(batch) {
    const answers = [];
    let start = 0;
    for (const end of batch.ends) {
      let best = start;
      for (let row = start + 1; row < end; row++) {
        if (isBigger(batch, row, best)) best = row;
      }
      answers.push(best - start);
      start = end;
    }
    return answers;
  },
};

// The bigger value wins. Ties go to the later write, and then to the higher hash. Rows are sorted by dot, so a
// remaining tie goes to the later row, which has the higher dot.
/** @type {(batch: mks.Columns, row: number, best: number) => boolean} */
function isBigger(batch, row, best) {
  for (const column of [batch.sizes, batch.written, batch.digests]) {
    if (column[row] !== column[best]) return column[row] > column[best];
  }
  return true;
}
