// Two servers of Socket.IO share a room through REDIS_URL and OTHER_URL, and VICTIM is killed.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { env, exit, kill, stdout } from "node:process";
import { setTimeout } from "node:timers/promises";
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

async function serve(url) {
  const [publisher, subscriber] = await Promise.all([1, 2].map(() => createClient({ url }).connect()));
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber, { requestsTimeout: 30_000 }) });
  server.on("connection", (socket) => socket.join("room"));
  await subscriber.ping();
  return server;
}

setTimeout(100_000).then(() => assert.fail("a message is missing"));
const [near, far] = await Promise.all([env.REDIS_URL, env.OTHER_URL].map(serve));
const heard = [];
const client = io(`http://127.0.0.1:${far.httpServer.address().port}`).on("count", (number) => heard.push(number));
await once(client, "connect");

const numbers = Array.from({ length: 300 }, (_, number) => number);
for (const number of numbers) {
  near.to("room").emit("count", number);
  if (number === 100) {
    kill(Number(env.VICTIM), "SIGKILL");
  }
  await setTimeout(2);
}
near.emit("done");
await once(client, "done");
assert.deepEqual(heard, numbers);
assert.equal((await near.in("room").fetchSockets()).length, 1);

stdout.write("passed\n", () => exit());
