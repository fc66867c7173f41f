// Passes the expiry, metadata and content type of the siblings to the value that replaces them.
//
// The expiry is sent as a fixed time. Repeated updates therefore do not extend it, and a value that expires between the
// read and the write stays expired.

import type { Settings } from './core.js';
import type { Document } from './encode.js';
import type { TransactionPutOptions } from './options.js';
import type { Entry } from './results.js';

export class Inheritance {
  private readonly description: Pick<Document, 'meta' | 'content_type'> = {};
  private readonly expiresAt: string | undefined;

  /**
   * Takes the description of the newest value and the latest expiry, so that merging loses no data early. A bucket's
   * own `ttl` starts again instead.
   */
  constructor({ siblings }: Entry<unknown>, settings: Settings) {
    const [newest] = siblings;
    if (!newest) return;

    this.description = { meta: newest.meta, content_type: newest.contentType };
    const latest = Math.max(...siblings.map(({ expiresAt }) => expiresAt?.getTime() ?? Infinity));
    if (!settings.hasTtl && latest < Infinity) this.expiresAt = new Date(latest).toISOString();
  }

  /** Adds to a put whatever its options and its handle do not set. */
  complete(put: Document, { meta, contentType }: TransactionPutOptions): Document {
    return {
      ...put,
      meta: meta ?? this.description.meta,
      content_type: contentType ?? this.description.content_type ?? put.content_type,
      expires_at: put.ttl === undefined ? this.expiresAt : undefined,
    };
  }
}
