// Draws the parts in which two values of a key differ.

import { count, h, table } from "./parts.js";

const SHOWN_LENGTH = 2000; // characters in one cell
const CONTEXT_LENGTH = 100; // equal characters that are shown before and after a difference
const COMPARISONS = 1000000; // Longer lists that differ at both ends are shown as one change.

/** Returns how many items two lists or texts share at their start, and then at their end. */
function sharedEnds(a, b) {
  const limit = Math.min(a.length, b.length);
  let start = 0;
  let end = 0;
  while (start < limit && a[start] === b[start]) start++;
  while (start + end < limit && a.at(-1 - end) === b.at(-1 - end)) end++;
  return [start, end];
}

/** Returns the runs of lines outside the longest common subsequence. Each has the `removed` and the
 * `added` lines, and the number `at` of its first line in `after`. */
function hunksOf(before, after) {
  const [start, end] = sharedEnds(before, after);
  const [a, b] = [before, after].map((lines) => lines.slice(start, lines.length - end));
  if (a.length * b.length > COMPARISONS) return [{ at: start + 1, removed: a, added: b }];
  // common[i][k] is the length of that subsequence for a.slice(i) and b.slice(k).
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length; i--;)
    for (let k = b.length; k--;)
      common[i][k] =
        a[i] === b[k] ? common[i + 1][k + 1] + 1 : Math.max(common[i + 1][k], common[i][k + 1]);
  const hunks = [];
  for (let i = 0, k = 0; i < a.length || k < b.length; i++, k++) {
    const hunk = { at: start + k + 1, removed: [], added: [] };
    while (a[i] !== b[k])
      if (k === b.length || common[i + 1]?.[k] >= common[i][k + 1]) hunk.removed.push(a[i++]);
      else hunk.added.push(b[k++]);
    if (hunk.removed.length || hunk.added.length) hunks.push(hunk);
  }
  return hunks;
}

/** Draws two texts without their long equal ends. Either may be undefined. */
function cells(before, after) {
  const [start, end] = sharedEnds(before ?? "", after ?? "").map((length) =>
    Math.max(0, length - CONTEXT_LENGTH),
  );
  return [before, after].map((text) => {
    if (!text) return h("small", text === undefined ? "(none)" : "(empty)");
    const part = text.slice(start, text.length - end);
    const rest = part.length - SHOWN_LENGTH;
    return [
      h("code", start > 0 && "…", part.slice(0, SHOWN_LENGTH), (end > 0 || rest > 0) && "…"),
      rest > 0 && h("small", ` and ${count(rest, "more character")}`),
    ];
  });
}

/** Returns a row for each change between two lists of lines. `label` names a line's number. */
const listRows = (before, after, label) =>
  hunksOf(before, after).map(({ at, removed, added }) => [
    label(at),
    ...cells(...[removed, added].map((lines) => (lines.length ? lines.join("\n") : undefined))),
  ]);

/** Maps the path of each setting in a JSON text to its value. Other texts have no settings. */
function settingsOf(text) {
  const flatten = (value, path) =>
    value?.constructor === Object && Object.keys(value).length
      ? Object.entries(value).flatMap(([name, inner]) => flatten(inner, [...path, name]))
      : [[path.join("."), value]];
  try {
    return new Map(flatten(JSON.parse(text), []).filter(([path]) => path));
  } catch {
    return new Map();
  }
}

function settingRows(path, ...values) {
  const json = (value) => JSON.stringify(value);
  if (values.every(Array.isArray))
    return listRows(...values.map((list) => list.map(json)), (at) => `${path}, item ${at}`);
  const [before, after] = values.map(json);
  return before === after ? [] : [[path, ...cells(before, after)]];
}

/** Draws the settings that differ between two texts, or else the lines. A text is undefined if the
 * key does not exist. */
export function drawChange(before, after, heads = ["Before", "After"]) {
  const [old, updated] = [before, after].map(settingsOf);
  const rows = [...new Set([...old.keys(), ...updated.keys()])].flatMap((path) =>
    settingRows(path, old.get(path), updated.get(path)),
  );
  if (old.size && updated.size && rows.length) return table(["Setting", ...heads], rows);
  if (before && after && before !== after && (before + after).includes("\n"))
    return table(["Line", ...heads], listRows(before.split("\n"), after.split("\n"), String));
  return table(heads, [cells(before, after)]);
}
