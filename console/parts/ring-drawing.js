// The ring: partitions run clockwise from the top, and each band shows one owner, the first outermost.

import { number } from '../lib/format.js';
import { html, useMemo } from '../lib/ui.js';

const OUTER = 86;
const INNER = 53;
/** Partitions that the close-up shows on each side of its centre. */
const NEIGHBOURS = 4;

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
    ${place && html`<${Marker} place=${place} cluster=${cluster} />`}
    <text class="caption" y="-12">${place ? 'partition' : `layout v${ring.version}`}</text>
    <text class="figure" y="6">${place ? place.partition : number(ring.q)}</text>
    <text class="caption" y="17">${place ? `of ${number(ring.q)}` : 'partitions'}</text>
  </svg>`;
}

/** A line through the key's place, with a dot for each of its replicas. */
function Marker({ place: { token, owners }, cluster }) {
  const turn = parseInt(token, 16) / 2 ** 64;
  const width = (OUTER - INNER) / owners.length;
  const replica = ({ node }, rank) => {
    const [x, y] = point(OUTER - (rank + 0.43) * width, turn);
    return html`<circle class="owner" cx=${x} cy=${y} r=${Math.min(4, width * 0.42)} fill=${cluster.colorOf(node)} />`;
  };
  const [cx, cy] = point(95, turn);
  const d = `M${point(INNER - 5, turn)} L${cx},${cy}`;
  return html`<g class="marker">
    <path class="halo" d=${d} /><path d=${d} /><circle class="pin" cx=${cx} cy=${cy} r="2" />${owners.map(replica)}
  </g>`;
}

/** A few partitions with their owners' names: those around `selected`, or else the first. */
export function CloseUp({ ring: { partitions }, selected, cluster }) {
  const length = Math.min(2 * NEIGHBOURS + 1, partitions.length);
  const first = selected === undefined ? 0 : selected - Math.floor(length / 2) + partitions.length;
  const column = ({ id, owners }) =>
    html`<li aria-current=${id === selected}>
      <span class="muted">${id}</span>
      ${owners.map((name) => html`<span class="band" title=${name} style=${{ '--owner': cluster.colorOf(name) }}>${name}</span>`)}
    </li>`;
  const shown = Array.from({ length }, (_, index) => partitions[(first + index) % partitions.length]);
  return html`<ol class="close-up" aria-label="Partitions">${shown.map(column)}</ol>`;
}
