// A line chart of the recent history. Its legend shows the latest values, or those under the pointer.

import { HISTORY_MS, POLL_MS } from '../lib/cluster.js';
import { time } from '../lib/format.js';
import { html, useState } from '../lib/ui.js';

/** A longer pause between two points, as in a hidden tab, breaks the line. */
const MAX_GAP_MS = 4 * POLL_MS;

/** Rounds up to 1, 2 or 5 times a power of ten. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].find((factor) => factor * power >= value) * power;
}

/** Splits the history into runs of consecutive points that have the field. */
function runs(history, field) {
  const found = [];
  history.forEach((point, index) => {
    if (point[field] === null) return;
    const last = history[index - 1];
    if (!last || last[field] === null || point.at - last.at > MAX_GAP_MS) found.push([]);
    found.at(-1).push(point);
  });
  return found;
}

/** `series` lists `{ field, label, tone }`. The vertical axis reaches at least `minTop`. */
export function Chart({ title, series, history, format, minTop = 1, note }) {
  const [pointer, setPointer] = useState(null);
  const end = history.at(-1)?.at;
  const x = (point) => 100 - (100 * (end - point.at)) / HISTORY_MS;
  const top = roundUp(Math.max(minTop, ...series.flatMap(({ field }) => history.map((point) => point[field] ?? 0))));
  const shown = pointer === null ? history.at(-1) : history.find((point) => x(point) >= pointer);

  const draw = ({ field, tone }) =>
    runs(history, field).map((run) => {
      const line = run.map((point) => `${x(point)},${100 - (100 * point[field]) / top}`).join(' ');
      return html`<g class=${tone}>
        <path class="area" d="M${x(run[0])},100 ${line} V100" />
        <path class="line" d="M${line} h0" />
      </g>`;
    });
  const track = ({ clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    setPointer((100 * (clientX - left)) / width);
  };

  return html`<figure class="card chart">
    <figcaption>
      <h2>${title}</h2>
      <div class="row">
        ${series.map(({ field, label, tone }) => {
          const value = shown?.[field] ?? null;
          return html`<span class="legend ${tone}">${label} <b>${value === null ? '–' : format(value)}</b></span>`;
        })}
      </div>
    </figcaption>
    <div class="plot" onPointerMove=${track} onPointerLeave=${() => setPointer(null)}>
      ${note ? html`<p class="note">${note}</p>` : html`<span class="scale">${format(top)}</span>`}
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
        <path class="grid" d="M0,0 H100 M0,100 H100 ${note ? '' : 'M0,50 H100'}" />
        ${series.map(draw)}
        ${pointer !== null && shown && html`<path class="cursor" d="M${x(shown)},0 V100" />`}
      </svg>
    </div>
    <div class="axis"><span>${HISTORY_MS / 60_000} min earlier</span><span>${shown && time(shown.at)}</span></div>
  </figure>`;
}
