// Numbers, sizes and times as text.

const rounded = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });

export const number = (value) => (value >= 100 ? Math.round(value).toLocaleString('en') : rounded.format(value));
export const percent = (share) => `${number(share * 100)}%`;
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`;
export const latency = (seconds) => (seconds >= 1 ? `${number(seconds)} s` : `${number(seconds * 1000)} ms`);
export const time = (date) => new Date(date).toLocaleTimeString('en-GB');
export const dateTime = (date) => new Date(date).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'medium' });
export const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;

/** Orders names so that n2 comes before n10. */
export const byName = new Intl.Collator('en', { numeric: true }).compare;

export function bytes(size) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(size, 1)) / 10));
  return `${number(size / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/** Cuts a name to 100 characters, and escapes those that are invisible or reorder the text around them. */
export function printable(text) {
  const escape = (character) => `\\u{${character.codePointAt(0).toString(16)}}`;
  return text.replace(/^(.{100}).+/su, '$1…').replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, escape);
}

/** Joins names, and counts those beyond the first three. */
export function names(list) {
  const sorted = [...list].sort(byName);
  return sorted.length > 4 ? `${sorted.slice(0, 3).join(', ')} and ${sorted.length - 3} more` : sorted.join(', ');
}

/** Names a sibling by the start of its value. */
export function quote({ deleted, value }) {
  if (value === undefined) return deleted ? 'a delete' : 'binary data';
  return `“${value.replace(/^(.{40}).+/su, '$1…')}”`;
}
