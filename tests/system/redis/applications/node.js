// Uses the front on the given port with ioredis and node-redis.

import assert from "node:assert/strict";
import { argv, stdout } from "node:process";
import Redis from "ioredis";
import { createClient } from "redis";

const port = Number(argv[2]);

const io = new Redis({ host: "127.0.0.1", port, db: 1, connectionName: "test" });
const counts = await Promise.all(Array.from({ length: 100 }, () => io.incr("visits")));
assert.deepEqual(counts, Array.from({ length: 100 }, (_, at) => at + 1));
assert.deepEqual(await io.multi().hset("user", { name: "ada" }).hgetall("user").exec(), [[null, 1], [null, { name: "ada" }]]);
io.defineCommand("limit", {
  numberOfKeys: 1,
  lua: "redis.call('SET', KEYS[1], 0, 'EX', ARGV[1], 'NX') return redis.call('INCR', KEYS[1])",
});
assert.deepEqual([await io.limit("rate", 60), await io.limit("rate", 60)], [1, 2]);
assert.deepEqual((await io.scanStream({ match: "*r*" }).toArray()).flat().sort(), ["rate", "user"]);
await assert.rejects(io.lpush("user", "x"), /WRONGTYPE/);
assert.equal(await io.quit(), "OK");

const client = await createClient({ url: `redis://127.0.0.1:${port}/1` }).connect();
assert.equal(await client.get("visits"), "100");
assert.deepEqual(await client.multi().rPush("queue", ["a", "b"]).lPop("queue").exec(), [2, "a"]);
await client.zAdd("scores", { score: 1.5, value: "ada" });
assert.deepEqual(await client.zRangeWithScores("scores", 0, -1), [{ score: 1.5, value: "ada" }]);
await client.close();

stdout.write("passed\n");
