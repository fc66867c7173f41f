// The newest restore point of each archived bucket.

import { count, dateTime, printable } from '../lib/format.js';
import { html } from '../lib/ui.js';
import { Card, Pill, Table } from './basics.js';

const TONES = { ok: 'good', partial: 'warn', behind: 'bad' };

export function Archives({ archives = [] }) {
  if (!archives.length) return null;
  const row = ({ bucket, prefix, state, newest_point: point, stall }) => [
    prefix ? `${bucket} (prefix ${printable(prefix)})` : bucket,
    html`<${Pill} tone=${TONES[state]}>${state}<//>`,
    point ? dateTime(point) : 'None',
    stall?.replaceAll('_', ' ') ?? '',
  ];
  return html`<${Card} title="Archives" aside=${count(archives.length, 'archive')}>
    <${Table} label="Archives" head=${['Bucket', 'State', 'Newest restore point', 'Stall']} rows=${archives.map(row)} />
  <//>`;
}
