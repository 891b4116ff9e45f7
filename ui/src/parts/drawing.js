// Names in drawings. SVG does not wrap or cut text, so it is measured first.
import { visible } from '../text.js';

/** The characters at each end of a name that may be kept. No box has room for more. */
const END_CHARS_MAX = 20;

const pen = new OffscreenCanvas(1, 1).getContext('2d');

/** In pixels, in the bold font of names. @param {string} text */
export function nameWidth(text) {
  if (!pen) return Infinity;
  const { fontSize, fontFamily } = getComputedStyle(document.body);
  pen.font = `600 ${fontSize} ${fontFamily}`;
  return pen.measureText(text).width;
}

/** Cuts the middle out of a name until it fits, because names often differ only at their ends.
 * @param {string} name @param {number} widthMax */
export function shorten(name, widthMax) {
  const signs = [...visible(name, Infinity)];
  let text = signs.join('');
  let kept = Math.min(END_CHARS_MAX, signs.length >> 1);
  for (; kept > 0 && nameWidth(text) > widthMax; kept--)
    text = `${signs.slice(0, kept).join('')}…${signs.slice(-kept).join('')}`;
  return text;
}
