// Runs real server processes on loopback. QUORATE_BINARY names the program.

import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { get } from 'node:https';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

export const PATIENCE_MS = 60_000;
export const ENVELOPE = { Accept: 'application/vnd.quorate.object+json' };
const BINARY = process.env.QUORATE_BINARY;
/** With a long timeout, requests succeed on a loaded machine. */
const SETTINGS = ['node.timeout=20s', 'node.disk_reserve=64MiB', 'node.log.filter=error'];

/** Runs a `quorate` command, and returns its output. */
export const quorate = async (...args) => (await promisify(execFile)(BINARY, args)).stdout.trim();

export async function eventually(description, check) {
  for (const deadline = Date.now() + PATIENCE_MS; !(await check().catch(() => false)); await sleep(100)) {
    if (Date.now() > deadline) throw new Error(`timed out waiting until ${description}`);
  }
}

/** Reserves 50 ports by listening on the last one, as tests/support/ports.rs does. */
async function reservePorts() {
  for (let block = process.pid % 400, tries = 0; tries < 400; block = (block + 1) % 400, tries += 1) {
    const base = 11_000 + block * 50;
    const server = createServer().listen(base + 49, '127.0.0.1').unref();
    if (await once(server, 'listening').catch(() => false)) return base;
  }
  throw new Error('no block of ports is free');
}

/** Up to five nodes, n1 to n5. The first `size` of them form the cluster. */
export class Cluster {
  directory = mkdtempSync(join(tmpdir(), 'quorate-console-'));
  #processes = new Map();
  /** The offset of each listener within a node's ten ports. */
  offsets = { client: 0, admin: 1, peer: 2 };
  /** The CA's certificate, if the nodes use TLS. */
  ca;
  flagsOf = () => [];

  async #prepare(size, flags) {
    Object.assign(this, { size, flags, base: await reservePorts() });
    process.once('exit', () => this.#processes.forEach((child) => child.kill('SIGKILL')));
  }

  /** Runs three nodes in one `quorate dev` process. */
  async startDev(...flags) {
    await this.#prepare(3, flags);
    const args = ['dev', `--base-port=${this.base}`, `--data-dir=${this.directory}`, ...SETTINGS.map((setting) => `--set=${setting}`), ...flags];
    const child = spawn(BINARY, args, { stdio: ['ignore', 'ignore', 'inherit'] });
    [1, 2, 3].forEach((number) => this.#processes.set(number, child));
    await Promise.all([1, 2, 3].map((number) => this.waitUntilReady(number)));
  }

  async start(size, ...flags) {
    await this.#prepare(size, flags);
    const numbers = Array.from({ length: size }, (_, index) => index + 1);
    numbers.forEach((number) => this.startNode(number));
    await Promise.all(numbers.map((number) => this.waitUntilReady(number)));
  }

  /** Returns the flags with which the nodes require the tokens in `file`. Tokens need a cluster secret. */
  tokenFlags(file) {
    const secret = join(this.directory, 'secret');
    writeFileSync(secret, 'the secret of a test cluster');
    return [`--set=node.access.tokens_file=${file}`, `--set=cluster.secret_file=${secret}`];
  }

  #address = (number, service) => `127.0.0.1:${this.base + 10 * (number - 1) + this.offsets[service]}`;
  #url = (number, service) => `${this.ca ? 'https' : 'http'}://${this.#address(number, service)}`;
  client = (number = 1) => this.#url(number, 'client');
  admin = (number = 1) => this.#url(number, 'admin');

  startNode(number, ...flags) {
    const seeds = Array.from({ length: this.size }, (_, index) => `--seed=${this.#address(index + 1, 'peer')}`);
    const args = [
      ...['server', `--name=n${number}`, `--zone=z${number}`, `--data-dir=${join(this.directory, `n${number}`)}`],
      ...Object.keys(this.offsets).map((service) => `--${service}-listen=${this.#address(number, service)}`),
      ...[...SETTINGS.map((setting) => `--set=${setting}`), ...seeds, ...this.flags, ...this.flagsOf(number), ...flags],
    ];
    this.#processes.set(number, spawn(BINARY, args, { stdio: ['ignore', 'ignore', 'inherit'] }));
  }

  async waitUntilReady(number) {
    const child = this.#processes.get(number);
    // Lines after `ok` list what a ready node lacks, such as other members. Two nodes never have a replica to spare.
    const complete = /^ok\n(.*no replica to spare.*\n)?$/;
    const url = `${this.admin(number)}/readyz`;
    const body = async () => (this.ca ? (await once(get(url, { ca: this.ca }), 'response'))[0] : (await fetch(url)).body);
    const isReady = async () => complete.test(await text(await body()));
    await eventually(`n${number} is ready`, async () => child.exitCode !== null || isReady());
    if (child.exitCode !== null) throw new Error(`n${number} exited with status ${child.exitCode}`);
  }

  async kill(number) {
    const child = this.#processes.get(number);
    this.#processes.delete(number);
    if (child.kill('SIGKILL')) await once(child, 'exit');
  }

  /** Runs a `quorate` command against n1. */
  run = (...args) => quorate(...args, `--endpoint=${this.client()}`);

  /** Sends a request to n1's client port. */
  send = (method, path, body, headers) => fetch(`${this.client()}${path}`, { method, body, headers });

  /** Writes to all replicas without a context, so a second write adds a sibling. */
  async put(bucket, key, body, headers) {
    const response = await this.send('PUT', `/v1/kv/${bucket}/${encodeURIComponent(key)}?w=all`, body, headers);
    if (!response.ok) throw new Error(await response.text());
  }

  /** Returns the envelope of `bucket/key`. */
  read = async (path) => (await this.send('GET', `/v1/kv/${path}`, undefined, ENVELOPE)).json();
  siblings = async (path) => (await this.read(path)).siblings;
  values = async (path) => (await this.siblings(path)).map((sibling) => sibling.value).sort();

  /** Sets a fault on one node alone. */
  async inject(number, kind) {
    const options = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ kind }) };
    const response = await fetch(`${this.admin(number)}/admin/faults`, options);
    if (!response.ok) throw new Error(await response.text());
  }

  /** Makes a node read its token file again. */
  reload = (number = 1) => this.#processes.get(number).kill('SIGHUP');

  async stop() {
    await Promise.all([...this.#processes.keys()].map((number) => this.kill(number)));
    rmSync(this.directory, { recursive: true });
  }
}
