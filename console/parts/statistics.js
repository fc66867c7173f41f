// The size of buckets, and their requests in the last minute.

import { bytes, latency, names, number, percent } from '../lib/format.js';
import { link } from '../lib/route.js';
import { html } from '../lib/ui.js';
import { Card, Facts, Pill, Table } from './basics.js';

const flagged = (value, tone) => (value ? html`<${Pill} tone=${tone}>${number(value)}<//>` : '0');

const FIGURES = Object.entries({
  Keys: (own) => number(own.keys),
  Size: (own, limit) => bytes(own.bytes) + (limit ? ` (${percent(own.bytes / limit)} of the limit)` : ''),
  'Reads/s': (own) => number(own.reads / (own.seconds || 1)),
  'Writes/s': (own) => number(own.writes / (own.seconds || 1)),
  Errors: (own) => flagged(own.errors, 'bad'),
  Limited: (own) => flagged(own.limited, 'warn'),
  p99: (own) => (own.p99_us === null ? '–' : latency(own.p99_us / 1e6)),
});

const Uncounted = ({ uncounted = [] }) =>
  uncounted.length > 0 && html`<p class="muted">Sizes are too low: ${names(uncounted)} did not count all keys yet.</p>`;

export function AllStatistics({ statistics, uncounted }) {
  const row = ([bucket, own]) => [html`<a href=${link('data', { bucket })}>${bucket}</a>`, ...FIGURES.map(([, show]) => show(own))];
  return html`<${Card} title="Size and requests" aside="Sizes estimate one copy. Requests cover the last minute">
    <${Table} label="Statistics" head=${['Bucket', ...FIGURES.map(([title]) => title)]} rows=${Object.entries(statistics).map(row)} />
    <${Uncounted} uncounted=${uncounted} />
  <//>`;
}

export function Statistics({ settings: { bucket, max_bytes }, statistics = {}, uncounted }) {
  if (!Object.hasOwn(statistics, bucket)) return null;
  return html`<${Facts} facts=${FIGURES.map(([title, show]) => [title, show(statistics[bucket], max_bytes)])} />
    <${Uncounted} uncounted=${uncounted} />
    <a href=${link('busiest', { bucket })}>Busiest in the last minute</a>`;
}
