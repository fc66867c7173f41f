// Passes the expiry, metadata and content type of the siblings to the value that replaces them.
//
// A client only reports the expiry that it has read, and the node decides the new one.

import type { Document } from './encode.js';
import type { TransactionPutOptions } from './options.js';
import type { Entry } from './results.js';

export class Inheritance {
  private readonly description: Pick<Document, 'meta' | 'content_type'> = {};
  private readonly expiry: Pick<Document, 'inherit' | 'expires_at'> = {};

  /** Takes the description of the newest value and the latest expiry, so that merging loses no data early. */
  constructor({ siblings }: Entry<unknown>) {
    const [newest] = siblings;
    if (!newest) return;

    this.description = { meta: newest.meta, content_type: newest.contentType };
    const latest = Math.max(...siblings.map(({ expiresAt }) => expiresAt?.getTime() ?? Infinity));
    this.expiry = { inherit: 'expiry', expires_at: latest < Infinity ? new Date(latest).toISOString() : undefined };
  }

  /** Adds to a put whatever its options and its handle do not set. */
  complete(put: Document, { meta, contentType }: TransactionPutOptions): Document {
    return {
      ...put,
      meta: meta ?? this.description.meta,
      content_type: contentType ?? this.description.content_type ?? put.content_type,
      ...(put.ttl === undefined ? this.expiry : {}),
    };
  }
}
