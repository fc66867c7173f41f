// One sibling: its value, always as text, and its timestamps.

import { bytes, dateTime, duration } from '../lib/format.js';
import { indent } from '../lib/json.js';
import { escapeBytes } from '../lib/objects.js';
import { html, useEffect, useMemo, useState } from '../lib/ui.js';
import { Checkbox, Facts } from './basics.js';

/** A multiple of four, so that base64 can be cut there. */
const MAX_SHOWN_CHARS = 20_000;

const base64Size = (text) => Math.floor((text.length * 3) / 4);

export function Value({ sibling }) {
  if (sibling.deleted) return html`<p class="value absent">A concurrent delete</p>`;
  const source = sibling.value ?? sibling.value_b64;
  if (!source) return html`<p class="value absent">An empty value</p>`;
  const start = source.slice(0, MAX_SHOWN_CHARS);
  const isCut = start !== source || sibling.size > base64Size(sibling.value_b64);
  return html`<pre class="value">${sibling.value === undefined ? escapeBytes(start) : start}${isCut && '…'}</pre>`;
}

export function FormattedValue({ sibling }) {
  const [isOn, setOn] = useState(true);
  const value = useMemo(() => indent(sibling.value), [sibling.value]);
  return html`<${Value} sibling=${isOn ? { ...sibling, value } : sibling} />
    ${value !== sibling.value && html`<${Checkbox} label="Format JSON" checked=${isOn} onValue=${setOn} />`}`;
}

export function ValueFacts({ sibling }) {
  const facts = [
    ['Written', dateTime(sibling.written_at)],
    ['TTL', sibling.expires_at ? html`<${Countdown} until=${sibling.expires_at} />` : 'none'],
    ['Size', !sibling.deleted && bytes(base64Size(sibling.value_b64))],
    ['Type', sibling.content_type],
    ...Object.entries(sibling.meta).map(([name, text]) => [`Meta ${name}`, text]),
  ];
  return html`<${Facts} facts=${facts} />`;
}

export function Countdown({ until }) {
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  const left = new Date(until) - now;
  return html`<time datetime=${until} title=${dateTime(until)}>${left > 0 ? `expires in ${duration(left)}` : 'expired'}</time>`;
}
