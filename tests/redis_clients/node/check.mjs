// Checks ioredis, and node-redis under Express sessions, against the three nodes whose ports are the arguments.
import assert from "node:assert/strict";
import { once } from "node:events";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import Redis from "ioredis";
import { createClient } from "redis";

const ports = process.argv.slice(2).map(Number);

const [a, b] = ports.slice(0, 2).map((port) => new Redis(port, "127.0.0.1"));
assert.deepEqual(await a.multi().set("io:n", 1).incr("io:n").exec(), [[null, "OK"], [null, 2]]);
assert.deepEqual(await b.pipeline().get("io:n").rpush("io:list", "x", "y").exec(), [[null, "2"], [null, 2]]);
b.defineCommand("double", { numberOfKeys: 1, lua: "return redis.call('INCRBY', KEYS[1], redis.call('GET', KEYS[1]))" });
assert.equal(await b.double("io:n"), 4);
await Promise.all([a.quit(), b.quit()]);

// One web server per node. A session must follow the visitor from one to the next.
const sites = [];
for (const port of ports) {
  const client = await createClient({ url: `redis://127.0.0.1:${port}` }).connect();
  const store = new RedisStore({ client });
  const app = express().use(session({ store, secret: "check", resave: false, saveUninitialized: false }));
  app.get("/", (request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  sites.push({ client, store, server });
}
let cookie = "";
for (const [index, { server }] of sites.entries()) {
  const response = await fetch(`http://127.0.0.1:${server.address().port}/`, { headers: { cookie } });
  cookie ||= response.headers.get("set-cookie").split(";")[0];
  assert.equal(await response.json(), index + 1);
}
assert.equal(await sites[0].store.length(), 1);
await sites[1].store.clear();
assert.equal(await sites[2].store.length(), 0);
for (const { client, server } of sites) {
  server.close();
  await client.close();
}
