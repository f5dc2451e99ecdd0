// Keeps the keyboard's focus on its link or button, and in view, while a page is redrawn.

const main = document.querySelector("main");
const [banner, drafts] = ["trouble", "drafts"].map((id) => document.getElementById(id));

/** Returns what a link or a button does. A summary's count may change. */
const purposeOf = (element) =>
  element.getAttribute("href") ??
  element.dataset.path ??
  element.textContent.replace(/\d+|s$/g, "");
const withPurpose = (tag, purpose) =>
  [...document.querySelectorAll(tag)].filter((one) => purposeOf(one) === purpose);

/** Returns the texts that tell equal links apart. */
const placeOf = (element) => [
  element.closest("tr, .problem, article")?.firstChild.textContent,
  element.closest("td")?.dataset.head,
  element.parentElement.className,
  element.closest("section")?.firstChild.firstChild?.textContent,
  element.closest("body > *").tagName,
];

function isInView(element) {
  const { top, bottom } = element.getBoundingClientRect();
  return top >= banner.offsetHeight - 1 && bottom <= innerHeight - drafts.offsetHeight + 1;
}

/** Returns a function that finds what stands for `element` after a redraw, or undefined. */
function tracker(element) {
  if (!element.matches("a, button, summary")) return () => element;
  const [tag, purpose, place] = [element.tagName, purposeOf(element), placeOf(element)];
  const position = withPurpose(tag, purpose).indexOf(element);
  const likeness = (one, at) =>
    placeOf(one).filter((text, part) => text === place[part]).length + (at === position) / 2;
  return () =>
    withPurpose(tag, purpose)
      .map((one, at) => [likeness(one, at), one])
      .sort(([a], [b]) => b - a)[0]?.[1];
}

/** Calls `redraw`, which reuses elements by their position. A new problem would thus give the
 * focused link another target, or push it out of view. */
export function keepingFocus(redraw) {
  const before = document.activeElement;
  const find = before.closest("main *, #trouble *") && tracker(before);
  const visible = before.matches(":focus-visible") && isInView(before);
  const unfolded = before.closest("details")?.open;
  redraw();
  // The browser then scrolls no element behind these bars.
  document.documentElement.style.scrollPaddingBlock = [banner, drafts]
    .map((bar) => `${bar.offsetHeight + 8}px`)
    .join(" ");
  if (!find) return;
  const after = find();
  if (unfolded) after?.closest("details")?.setAttribute("open", "");
  (after ?? main).focus({ preventScroll: true });
  if (after && visible && !isInView(after)) after.scrollIntoView({ block: "nearest" });
}
