// New connections in Node.js: the name lookup, the race between a name's addresses, and TLS.
//
// No step has a timeout of its own, so that any of them can take all of an attempt's time. `net.connect` would give up
// on each address but the last after 250 ms, and would repeat the lookup for every connection.

import type { LookupAddress } from 'node:dns';
import type { Socket } from 'node:net';

import type { NodeJs } from './runtime.js';

/** The time after which the next address is tried too, as in RFC 8305. */
const NEXT_ADDRESS_MS = 250;
const MAX_ADDRESSES = 32;
/** The time after which the next endpoint's name is looked up too. */
const SLOW_LOOKUP_MS = 100;
/** The time for which addresses are reused, so that a lookup which outlasts its attempt serves a later one. */
const ADDRESS_LIFETIME_MS = 5000;

export interface Destination {
  host: string;
  port: number;
  usesTls: boolean;
}

export interface Connection {
  /** The stream that carries HTTP. */
  socket: Socket;
  /** The same socket, or the one beneath TLS. */
  tcp: Socket;
}

export function destinationOf({ hostname, port, protocol }: URL): Destination {
  const usesTls = protocol === 'https:';
  return { host: hostname.replace(/^\[|\]$/g, ''), port: Number(port || (usesTls ? 443 : 80)), usesTls };
}

/** Opens connections to the endpoints of one client. */
export class Dialer {
  readonly #names: string[];
  readonly #lookups = new Map<string, { addresses: Promise<LookupAddress[]>; expiresAt: number }>();

  constructor(
    private readonly nodeJs: NodeJs,
    destinations: Destination[],
  ) {
    const { isIP } = nodeJs.getBuiltinModule('net');
    this.#names = [...new Set(destinations.map(({ host }) => host))].filter((host) => !isIP(host));
  }

  /** Returns a connection on which nothing has been sent. The signal closes whatever is not yet connected. */
  async dial({ host, port, usesTls }: Destination, signal: AbortSignal): Promise<Connection> {
    const isName = this.#names.includes(host);
    const addresses = isName ? await this.#resolve(host) : [host];
    signal.throwIfAborted();

    const tcp = await this.#race(addresses, port, signal).catch((error: unknown) => {
      // The node may have moved.
      if (!signal.aborted) this.#lookups.delete(host);
      throw error;
    });
    if (!usesTls) return { socket: tcp, tcp };

    const servername = isName ? host : undefined;
    const socket = this.nodeJs.getBuiltinModule('tls').connect({ socket: tcp, host, servername });
    await new Promise<void>((resolve, reject) => {
      const abort = () => socket.destroy(new Error('aborted'));
      socket.on('error', reject).once('secureConnect', () => {
        signal.removeEventListener('abort', abort);
        resolve();
      });
      if (signal.aborted) abort();
      else signal.addEventListener('abort', abort);
    });
    return { socket, tcp };
  }

  async #resolve(name: string): Promise<string[]> {
    // If the resolver is slow, the attempt at the next endpoint would have too little time left for its own lookup.
    const next = this.#names[(this.#names.indexOf(name) + 1) % this.#names.length]!;
    const timer = setTimeout(() => void this.#lookUp(next), SLOW_LOOKUP_MS);
    const found = await this.#lookUp(name).finally(() => clearTimeout(timer));

    // The families alternate, because often all addresses of one are unreachable.
    const turns: Record<number, number> = {};
    const ranked = found.map(({ address, family }) => ({ address, turn: (turns[family] = (turns[family] ?? 0) + 1) }));
    return ranked.sort((a, b) => a.turn - b.turn).slice(0, MAX_ADDRESSES).map(({ address }) => address);
  }

  /** Shares one lookup among all callers, because Node.js runs only two at a time and cannot cancel them. */
  #lookUp(name: string): Promise<LookupAddress[]> {
    const known = this.#lookups.get(name);
    if (known && performance.now() < known.expiresAt) return known.addresses;

    const addresses = new Promise<LookupAddress[]>((resolve, reject) => {
      const dns = this.nodeJs.getBuiltinModule('dns');
      dns.lookup(name, { all: true }, (error, found) => (error ? reject(error) : resolve(found)));
    });
    const lookup = { addresses, expiresAt: Infinity };
    this.#lookups.set(name, lookup);
    addresses.then(
      () => (lookup.expiresAt = performance.now() + ADDRESS_LIFETIME_MS),
      () => (lookup.expiresAt = 0),
    );
    return addresses;
  }

  /** Returns the first socket that connects. Each address starts when the previous one has failed or is slow. */
  #race(addresses: string[], port: number, signal: AbortSignal): Promise<Socket> {
    const untried = [...addresses];
    const connecting = new Set<Socket>();
    let timer: ReturnType<typeof setTimeout> | undefined;
    return new Promise((resolve, reject) => {
      const end = (result: Socket | Error) => {
        clearTimeout(timer);
        signal.removeEventListener('abort', abort);
        for (const socket of connecting) if (socket !== result) socket.destroy();
        connecting.clear();
        if (result instanceof Error) reject(result);
        else resolve(result);
      };
      const abort = () => end(new Error('aborted'));
      const tryNext = (failure = new Error('the name has no address')) => {
        clearTimeout(timer);
        const host = untried.shift();
        if (host === undefined) return connecting.size === 0 ? end(failure) : undefined;

        const socket = this.nodeJs.getBuiltinModule('net').connect({ host, port, noDelay: true });
        connecting.add(socket);
        socket.once('connect', () => end(socket)).on('error', (error) => connecting.delete(socket) && tryNext(error));
        timer = setTimeout(tryNext, NEXT_ADDRESS_MS);
      };
      signal.addEventListener('abort', abort);
      tryNext();
    });
  }
}
