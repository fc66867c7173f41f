// Server processes on loopback, which tests can kill and pause.

import assert from 'node:assert/strict';
import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

import { Client } from 'quorate';

const BINARY = process.env.QUORATE_BINARY ?? assert.fail('set QUORATE_BINARY');
/** The time after which a test stops waiting. Only a failing test waits this long. */
const DEADLINE_MS = 120_000;

export const run = promisify(execFile);

/** Polls until `condition` returns something truthy, and returns that. */
export async function until<R>(condition: () => R | Promise<R>): Promise<Exclude<R, false | undefined>> {
  const deadline = performance.now() + DEADLINE_MS;
  for (;;) {
    const result = await condition();
    if (result) return result as Exclude<R, false | undefined>;
    assert.ok(performance.now() < deadline, 'timed out');
    await sleep(20);
  }
}

async function listen(port: number): Promise<Server> {
  const server = createServer().listen(port, '127.0.0.1').unref();
  await once(server, 'listening');
  return server;
}

/** Reserves a block of ports until the process ends, as tests/support/ports.rs does, and returns its first. */
async function reservePorts(): Promise<number> {
  for (let block = 0; block < 400; block++) {
    const base = 11_000 + ((process.pid + block) % 400) * 50;
    let reservation: Server | undefined;
    try {
      reservation = await listen(base + 49);
      for (let port = base; port < base + 49; port++) await once((await listen(port)).close(), 'close');
      return base;
    } catch {
      reservation?.close();
    }
  }
  throw new Error('no block of ports is free');
}

export class Cluster {
  readonly directory = mkdtempSync(join(tmpdir(), 'quorate-clients-'));
  readonly endpoints: string[];
  readonly unusedEndpoint: string;
  settings: string[] = [];
  flags: string[] = [];
  private readonly processes: ChildProcess[] = [];

  private constructor(readonly ports: number[]) {
    this.endpoints = ports.map((port) => `http://127.0.0.1:${port}`);
    this.unusedEndpoint = `http://127.0.0.1:${ports[0]! + 48}`;
    process.on('exit', () => {
      for (const child of this.processes) child.kill('SIGKILL');
      rmSync(this.directory, { recursive: true, force: true, maxRetries: 10 });
    });
  }

  /** Returns a cluster whose nodes have not started. They are killed when this process ends. */
  static async create(size = 3): Promise<Cluster> {
    const base = await reservePorts();
    return new Cluster(Array.from({ length: size }, (_, node) => base + 10 * node));
  }

  async quorate(...words: string[]): Promise<string> {
    return (await run(BINARY, words, { cwd: this.directory, timeout: DEADLINE_MS })).stdout;
  }

  start(node: number): void {
    const seeds = this.ports.map((port) => `127.0.0.1:${port + 2}`).join(',');
    const words = [
      ...['server', `--name=n${node + 1}`, `--data-dir=n${node + 1}`, ...this.flags],
      ...['client', 'admin', 'peer'].map((name, offset) => `--${name}-listen=127.0.0.1:${this.ports[node]! + offset}`),
      ...[`node.seeds=${seeds}`, 'node.disk_reserve=64MiB', ...this.settings].map((setting) => `--set=${setting}`),
    ];
    const log = openSync(join(this.directory, `n${node + 1}.log`), 'a');
    this.processes[node] = spawn(BINARY, words, { cwd: this.directory, stdio: ['ignore', log, log] });
    this.processes[node].unref();
    closeSync(log);
  }

  async kill(node: number): Promise<void> {
    this.signal(node, 'SIGKILL');
    await until(() => this.processes[node]!.signalCode);
  }

  signal(node: number, signal: NodeJS.Signals): void {
    this.processes[node]!.kill(signal);
  }

  checkRunning(): void {
    for (const [node, { exitCode }] of this.processes.entries()) {
      if (exitCode !== null) assert.fail(readFileSync(join(this.directory, `n${node + 1}.log`), 'utf8'));
    }
  }

  /** Waits until every node can write to all replicas. */
  async waitUntilHealthy(): Promise<void> {
    for (const endpoint of this.endpoints) {
      const probe = new Client(endpoint, { maxAttempts: 1 }).bucket('probe');
      await until(() => {
        this.checkRunning();
        return probe.put(randomUUID(), new Uint8Array(), { w: this.ports.length, blind: true }).catch(() => undefined);
      });
    }
  }
}
