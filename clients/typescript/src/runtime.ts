// The runtime on which the package runs. Node.js's modules are not imported, so that a browser can load every file.

import type * as Buffers from 'node:buffer';
import type * as Dns from 'node:dns';
import type * as Http from 'node:http';
import type * as Net from 'node:net';
import type * as Tls from 'node:tls';

interface Modules {
  buffer: typeof Buffers;
  dns: typeof Dns;
  http: typeof Http;
  net: typeof Net;
  tls: typeof Tls;
}

export interface NodeJs {
  getBuiltinModule<Name extends keyof Modules>(name: Name): Modules[Name];
  env: Record<string, string | undefined>;
  execArgv: string[];
}

const { process, navigator } = globalThis as {
  process?: Partial<NodeJs> & { versions?: { node?: string } };
  navigator?: { userAgent?: string };
};

/** Returns whether a browser, or another runtime without Node.js's API, makes the requests. */
export const isBrowser = (): boolean => process?.versions?.node === undefined || 'document' in globalThis;

/** Other runtimes imitate `process`, but give their own name here. Node.js 20 has no `navigator`. */
const isImitation = !(navigator?.userAgent ?? 'Node.js').startsWith('Node.js');

/** The process, in Node.js from 20.16 and 22.3, which have `getBuiltinModule`. */
export const nodeJs = process?.getBuiltinModule && !isImitation && !isBrowser() ? (process as NodeJs) : undefined;
