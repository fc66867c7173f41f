// The folders of a listing that has a delimiter.

import { text } from './codecs.js';
import { encodeKey, fromBase64 } from './encode.js';
import type { Key } from './options.js';

interface WireKey {
  key?: string;
  key_b64?: string;
  etag: string | null;
}

export interface WireFolder {
  folder_b64: string;
}

export function encodeDelimiter(delimiter: Key | undefined): string | undefined {
  if (delimiter === undefined) return undefined;
  if (typeof delimiter !== 'string' && !(delimiter instanceof Uint8Array)) {
    throw new TypeError(`delimiter must be a string or Uint8Array, got ${typeof delimiter}`);
  }
  if (delimiter.length === 0) throw new RangeError('delimiter is empty; omit it to list all keys');
  return encodeKey(delimiter);
}

function compareBytes(one: Uint8Array, other: Uint8Array): number {
  const at = one.findIndex((byte, index) => byte !== other[index]);
  return at === -1 ? one.length - other.length : one[at]! - (other[at] ?? -1);
}

/** Returns a page's keys, with each folder among them as a key without a value. */
export function keysAndFolders(keys: WireKey[], folders: WireFolder[] = [], reverse = false): WireKey[] {
  if (folders.length === 0) return keys;
  const all: WireKey[] = [...keys, ...folders.map(({ folder_b64 }) => ({ key_b64: folder_b64, etag: null }))];
  const named = all.map((item) => ({ item, name: item.key_b64 ? fromBase64(item.key_b64) : text.encode(item.key!) }));
  named.sort((one, other) => compareBytes(one.name, other.name) * (reverse ? -1 : 1));
  return named.map(({ item }) => item);
}
