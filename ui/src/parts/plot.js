// A small plot of the last hour. It is a slider over time: the pointer or the arrow keys choose
// the value in its caption.
import { html, useState } from '../lib.js';
import { clock, t } from '../text.js';

/** A server that has just started has less than an hour to show. */
const SPAN_S_MIN = 300;
const SPAN_S_MAX = 3600;

/** The smallest round number that is at least `value`. @param {number} value */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return Math.ceil(value / unit) * unit;
}

/** The paths of some steps that end `now`, in a box of `span` seconds by `max`.
 * @param {PlotStep[]} steps @param {number} now @param {number} max */
function outline(steps, now, max) {
  const span = Math.max(SPAN_S_MIN, Math.min(SPAN_S_MAX, now - steps[0].from));
  const x = (/** @type {number} */ at) => Math.max(0, at - now + span);
  const bar = (/** @type {PlotStep} */ it, value = it.value ?? 0) =>
    `M${x(it.from)} ${max}v${-value}H${x(it.to)}V${max}`;
  const line = steps.map(({ from, to, value }, at) => {
    const isJoined = steps[at - 1]?.value != null && from <= steps[at - 1].to + 1;
    return value === null ? '' : `${isJoined ? 'L' : 'M'}${x(from)} ${max - value}H${x(to)}`;
  });
  const paths = html`
    <path class="outage" d=${steps.map((it) => (it.isOutage ? bar(it, max) : '')).join('')} />
    <path class="area" d=${steps.map((it) => bar(it)).join('')} />
    <path class="curve" d=${line.join('')} />
  `;
  return { span, x, paths };
}

/** Only the shape, next to a number in a table. @param {PlotStep[]} steps */
export function sparkline(steps) {
  const max = Math.max(...steps.map((it) => it.value ?? 0)) || 1;
  const { span, paths } = outline(steps, steps[steps.length - 1].to, max);
  return html`
    <svg
      class="sparkline"
      viewBox="0 0 ${span} ${max}"
      preserveAspectRatio="none"
      aria-hidden="true"
    >
      ${paths}
    </svg>
  `;
}

/** `summary` replaces the newest value in the caption. The scale reaches at least `top`.
 * @param {{title: string, now: number, steps: PlotStep[], format: (value: number) => string,
 *   top?: number, summary?: string}} props */
export function Plot({ title, now, steps, format, top = 1, summary }) {
  const [time, setTime] = useState(0);
  const max = ceiling(Math.max(top, ...steps.map((it) => it.value ?? 0)));
  const { span, x, paths } = outline(steps, now, max);
  const last = steps.length - 1;
  const chosen = time ? Math.max(0, steps.filter((it) => it.from <= time).length - 1) : last;
  const step = steps[chosen];
  const text = step.text ?? (step.value === null ? '–' : format(step.value));
  const timed = `${clock(step.from * 1000)} · ${text}`;
  const onKeyDown = (/** @type {KeyboardEvent} */ event) => {
    const by = { Left: -1, Down: -1, Right: 1, Up: 1, Home: -last, End: last }[
      event.key.replace('Arrow', '')
    ];
    if (!by || event.altKey) return;
    event.preventDefault();
    setTime(steps[Math.max(0, Math.min(last, chosen + by))].from);
  };
  const onPointerMove = (/** @type {PointerEvent & {currentTarget: Element}} */ event) => {
    const { right, width } = event.currentTarget.getBoundingClientRect();
    setTime(now - ((right - event.clientX) / width) * span);
  };
  return html`
    <figure class="plot">
      <figcaption>
        ${title}
        <b>${time ? timed : (summary ?? text)}</b>
      </figcaption>
      <small>0–${format(max)}</small>
      <svg
        viewBox="0 0 ${span} ${max}"
        preserveAspectRatio="none"
        role="slider"
        tabindex="0"
        aria-label=${title}
        aria-valuemax=${last}
        aria-valuenow=${chosen}
        aria-valuetext=${timed}
        onKeyDown=${onKeyDown}
        onPointerMove=${onPointerMove}
        onPointerLeave=${() => setTime(0)}
        onBlur=${() => setTime(0)}
      >
        ${paths}
        <path class="cursor" d=${time ? `M${x(step.from)} 0V${max}` : ''} />
      </svg>
      <small>
        <span>${clock((now - span) * 1000)}</span>
        ${t('now')}
      </small>
    </figure>
  `;
}
