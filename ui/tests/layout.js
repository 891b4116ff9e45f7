// Finds text that a reader cannot read. The browser runs this function, so it uses no import.

/** The faults of the page as it is laid out now, one line for each. */
export function layoutFaults() {
  /** Rounding, and the room above and below the letters. */
  const SLACK_PX = 2;
  /** Names and values of users may be longer than any line. They may break, or end in "…". */
  const USERS_TEXT = 'bdi, code, .code, .mono';
  const CONTROLS = 'button, .button, label, summary, th, .state, nav a';

  const root = document.querySelector('dialog:modal') ?? document.body;
  const faults = new Set();
  const quote = (text) => JSON.stringify(text.trim().replace(/\s+/g, ' ').slice(0, 40));
  const exceedsX = (rect, box) =>
    rect.left < box.left - SLACK_PX || rect.right > box.right + SLACK_PX;
  const exceedsY = (rect, box) =>
    rect.top < box.top - SLACK_PX || rect.bottom > box.bottom + SLACK_PX;
  const common = (one, other) => ({
    left: Math.max(one.left, other.left),
    right: Math.min(one.right, other.right),
    top: Math.max(one.top, other.top),
    bottom: Math.min(one.bottom, other.bottom),
  });
  const hasArea = (rect) => rect.right - rect.left > SLACK_PX && rect.bottom - rect.top > SLACK_PX;

  function rectsOf(node, start = 0, end = node.length) {
    const range = new Range();
    range.setStart(node, start);
    range.setEnd(node, end);
    return [...range.getClientRects()].filter((rect) => rect.width > 0);
  }

  /** Each match in a text node, with its rectangles. */
  const matchesIn = (node, pattern) =>
    [...node.data.matchAll(pattern)].map(({ 0: word, index }) => ({
      word,
      rects: rectsOf(node, index, index + word.length),
    }));

  /** `frames` has the ancestors that cut their content, the nearest first. `layer` is the menu or
   * bar that covers the page on purpose, if the element is in one. */
  const contexts = new Map([[root.parentElement, { frames: [], layer: root }]]);
  function contextOf(element) {
    if (contexts.has(element)) return contexts.get(element);
    let { frames, layer } = contextOf(element.parentElement);
    const style = getComputedStyle(element);
    const floats = ['absolute', 'fixed', 'sticky'].includes(style.position);
    if (floats && !style.backgroundColor.startsWith('rgba')) layer = element;
    const canCut = style.display !== 'inline' || element instanceof SVGSVGElement;
    if (canCut && (style.overflowX !== 'visible' || style.overflowY !== 'visible'))
      frames = [{ style, box: element.getBoundingClientRect() }, ...frames];
    contexts.set(element, { frames, layer });
    return { frames, layer };
  }

  /** True if a part of the rectangle is hidden, and no scrolling brings it into view. */
  function isClipped(rect, frames, mayEndInDots) {
    let [isFixedX, isFixedY] = [true, true];
    for (const { style, box } of frames) {
      const hasDots = style.textOverflow === 'ellipsis' || style.webkitLineClamp !== 'none';
      if (hasDots && mayEndInDots) return false;
      isFixedX &&= !/auto|scroll/.test(style.overflowX);
      isFixedY &&= !/auto|scroll/.test(style.overflowY);
      if (isFixedX && style.overflowX !== 'visible' && exceedsX(rect, box)) return true;
      if (isFixedY && style.overflowY !== 'visible' && exceedsY(rect, box)) return true;
    }
    return isFixedX && rect.left + scrollX < -SLACK_PX;
  }

  /** The button around a text, or the box that a drawing has behind it. */
  function boxAround(element, rect) {
    const button = element.closest('button, .button');
    if (button) return button.getBoundingClientRect();
    const behind = element.closest('text')?.parentElement.querySelectorAll(':scope > rect') ?? [];
    const [x, y] = [rect.left + rect.width / 2, rect.top + rect.height / 2];
    return [...behind]
      .map((shape) => shape.getBoundingClientRect())
      .find((box) => box.left < x && x < box.right && box.top < y && y < box.bottom);
  }

  function checkClipping(node, rects, frames) {
    const element = node.parentElement;
    const isCut = (rect) => isClipped(rect, frames, !!element.closest(USERS_TEXT));
    // Spaces may hang over the end of a line, so only words count.
    if (rects.some(isCut) && matchesIn(node, /\S+/g).some((match) => match.rects.some(isCut)))
      faults.add(`clipped text: ${quote(node.data)}`);
    const box = boxAround(element, rects[0]);
    const isCutOnPurpose = frames[0]?.style.textOverflow === 'ellipsis';
    if (box && !isCutOnPurpose && rects.some((rect) => exceedsX(rect, box) || exceedsY(rect, box)))
      faults.add(`text outside its box: ${quote(node.data)}`);
  }

  /** Chinese breaks between any two characters, but a short label must not. */
  function checkWords(node) {
    const element = node.parentElement;
    if (element.closest(USERS_TEXT)) return;
    const words = matchesIn(node, /\b[A-Za-z]{2,20}\b/g);
    if (element.closest(CONTROLS)) words.push(...matchesIn(node, /^\s*\p{sc=Han}{2,4}\s*$/gu));
    for (const { word, rects } of words)
      if (rects.some((rect) => rect.top > rects[0].bottom - SLACK_PX))
        faults.add(`broken word: ${quote(word)} in ${quote(element.textContent)}`);
  }

  function checkOverlaps(lines) {
    lines.sort((one, other) => one.rect.top - other.rect.top);
    lines.forEach((line, at) => {
      for (let next = at + 1; lines[next]?.rect.top < line.rect.bottom; next++) {
        const { node, layer, rect } = lines[next];
        if (node !== line.node && layer === line.layer && hasArea(common(rect, line.rect)))
          faults.add(`overlapping text: ${quote(line.node.data)} and ${quote(node.data)}`);
      }
    });
  }

  function checkPlaceholder(input) {
    const style = getComputedStyle(input);
    const pen = new OffscreenCanvas(1, 1).getContext('2d');
    pen.font = `${style.fontWeight} ${style.fontSize} ${style.fontFamily}`;
    const room = input.clientWidth - parseFloat(style.paddingLeft) - parseFloat(style.paddingRight);
    if (pen.measureText(input.placeholder).width > room + 1)
      faults.add(`cut placeholder: ${quote(input.placeholder)}`);
  }

  const isShown = (element) =>
    element.checkVisibility({ visibilityProperty: true, opacityProperty: true });
  const lines = [];
  const walker = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
  for (let node = walker.nextNode(); node; node = walker.nextNode()) {
    const rects = node.data.trim() && isShown(node.parentElement) ? rectsOf(node) : [];
    if (!rects.length) continue;
    const { frames, layer } = contextOf(node.parentElement);
    // Such a frame hides a text that is only for screen readers.
    if (frames.some(({ box }) => box.width <= 1 && box.height <= 1)) continue;
    checkClipping(node, rects, frames);
    if (rects.length > 1) checkWords(node);
    for (const whole of rects) {
      const rect = frames.reduce((rest, { box }) => common(rest, box), whole);
      if (hasArea(rect)) lines.push({ node, layer, rect });
    }
  }
  checkOverlaps(lines);
  [...root.querySelectorAll('input[placeholder]')].filter(isShown).forEach(checkPlaceholder);

  const { scrollWidth, clientWidth } = document.documentElement;
  if (scrollWidth > clientWidth) {
    const beyond = lines.find(({ rect }) => rect.right + scrollX > clientWidth);
    const place = beyond ? `, as at ${quote(beyond.node.data)}` : '';
    faults.add(`sideways scrolling: ${scrollWidth - clientWidth} px too wide${place}`);
  }
  return [...faults];
}
