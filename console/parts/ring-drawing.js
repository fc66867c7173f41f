// The ring: partitions run clockwise from the top, and each band shows one owner, the first outermost.

import { number } from '../lib/format.js';
import { html, useMemo } from '../lib/ui.js';

const OUTER = 86;
const INNER = 53;

/** Returns the coordinates at a radius and a share of the full turn. */
function point(radius, turn) {
  const angle = 2 * Math.PI * turn;
  return [radius * Math.sin(angle), -radius * Math.cos(angle)].map((value) => value.toFixed(2));
}

/** Returns the outline of one partition between two radii, as two halves so that it may be the whole ring. */
function segment(id, total, inner, outer) {
  const [from, middle, to] = [0, 0.5, 1].map((offset) => (id + offset) / total);
  const arc = (radius, sweep, turn) => `A${radius},${radius} 0 0 ${sweep} ${point(radius, turn)}`;
  const outside = `M${point(outer, from)}${arc(outer, 1, middle)}${arc(outer, 1, to)}`;
  return `${outside}L${point(inner, to)}${arc(inner, 0, middle)}${arc(inner, 0, from)}Z`;
}

/** Returns one path per member, which keeps the drawing small however many partitions there are. */
function pathsByOwner({ partitions, q }) {
  const width = (OUTER - INNER) / partitions.reduce((most, { owners }) => Math.max(most, owners.length), 1);
  const paths = new Map();
  for (const { id, owners } of partitions) {
    owners.forEach((name, rank) => {
      const outer = OUTER - rank * width;
      paths.set(name, (paths.get(name) ?? '') + segment(id, q, outer - width * 0.86, outer));
    });
  }
  return [...paths];
}

/** `place` is a key's placement, `focus` the member to highlight, and `moving` the partitions that change owners. */
export function RingDrawing({ ring, cluster, place, focus, moving }) {
  const paths = useMemo(() => pathsByOwner(ring), [ring]);
  const movingPath = useMemo(() => moving.map((id) => segment(id, ring.q, 88, 91)).join(''), [moving]);
  const isDown = (name) => cluster.members.some((member) => member.name === name && member.state === 'down');
  const opacity = (name) => (focus ? (name === focus ? 1 : 0.1) : isDown(name) ? 0.15 : 1);
  const label = `${ring.q} partitions on ${ring.members.length} nodes`;
  return html`<svg class="ring" viewBox="-100 -100 200 200" role="img" aria-label=${label}>
    ${paths.map(([name, d]) => html`<path d=${d} fill=${cluster.colorOf(name)} opacity=${opacity(name)} />`)}
    <path class="moving" d=${movingPath} />
    ${place && html`<${Marker} turn=${parseInt(place.token, 16) / 2 ** 64} />`}
    <text class="caption" y="-12">${place ? 'partition' : `layout v${ring.version}`}</text>
    <text class="figure" y="6">${place ? place.partition : number(ring.q)}</text>
    <text class="caption" y="17">${place ? `of ${number(ring.q)}` : 'partitions'}</text>
  </svg>`;
}

function Marker({ turn }) {
  const [cx, cy] = point(95, turn);
  const d = `M${point(INNER - 5, turn)} L${cx},${cy}`;
  return html`<g class="marker"><path class="halo" d=${d} /><path d=${d} /><circle cx=${cx} cy=${cy} r="3" /></g>`;
}
