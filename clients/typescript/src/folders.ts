// The folders of a listing that has a delimiter.

import { text } from './codecs.js';
import { encodeKey, fromBase64 } from './encode.js';
import { NotAppliedError } from './errors.js';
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

/** Rewords the error with which a release before 0.8.0 rejects a delimiter. It has no reason to match on. */
export function explainOlderNode(error: unknown): never {
  if (!(error instanceof NotAppliedError && error.detail.startsWith('unknown parameter "delimiter_b64"'))) throw error;
  const detail = 'a listing with a delimiter needs release 0.8.0 or later; upgrade the node';
  throw new NotAppliedError({ code: error.code, detail, requestId: error.requestId, mayApply: false });
}
