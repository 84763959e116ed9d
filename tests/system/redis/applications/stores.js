// Fills and clears keyv and connect-redis through the front at REDIS_URL.

import assert from "node:assert/strict";
import { env, stdout } from "node:process";
import { createKeyv } from "@keyv/redis";
import { RedisStore } from "connect-redis";
import { createClient } from "redis";

const keys = Array.from({ length: 12_000 }, (_, at) => `key${at}`);
const client = await createClient({ url: env.REDIS_URL }).connect();
await client.set("bystander", "stays");

const keyv = createKeyv(env.REDIS_URL, { namespace: "pages" }).on("error", assert.ifError);
await keyv.setMany(keys.map((key) => ({ key, value: key, ttl: 1_000_000 })));
assert.deepEqual(await keyv.getMany(keys), keys);
await keyv.clear();
assert.equal(await client.dbSize(), 1);
await keyv.disconnect();

const sessions = new RedisStore({ client });
for (let first = 0; first < keys.length; first += 1_000) {
  await Promise.all(keys.slice(first, first + 1_000).map((key) => sessions.set(key, { cookie: {}, user: key })));
}
assert.equal(await sessions.length(), keys.length);
assert.equal((await sessions.all()).filter(({ id, user }) => id === user).length, keys.length);
await sessions.clear();
assert.deepEqual(await client.keys("*"), ["bystander"]);
await client.close();

stdout.write("passed\n");
