// Runs jobs of BullMQ. They enter at REDIS_URL, a worker takes them at OTHER_URL, and VICTIM is killed.

import assert from "node:assert/strict";
import { env, kill, stdout } from "node:process";
import { Queue, QueueEvents, Worker } from "bullmq";

const near = { connection: { url: env.REDIS_URL } };
const numbers = Array.from({ length: 200 }, (_, number) => number);
const runs = [];

async function square({ data: number, attemptsMade }) {
  assert(number % 50 > 0 || attemptsMade > 0, "the first attempt fails");
  if (runs.push(number) === 60) {
    kill(Number(env.VICTIM), "SIGKILL");
  }
  return number * number;
}

const queue = new Queue("squares", near).setMaxListeners(0);
const events = new QueueEvents("squares", { ...near, lastEventId: "0" });
const worker = new Worker("squares", square, { connection: { url: env.OTHER_URL }, concurrency: 4 });
const all = [worker, events, queue];
await Promise.all(all.map((one) => one.on("error", assert.ifError).waitUntilReady()));

const jobs = await queue.addBulk(
  numbers.map((data) => ({ name: "square", data, opts: { attempts: 2, priority: data % 3, delay: data % 7 } })),
);
const squares = await Promise.all(jobs.map((job) => job.waitUntilFinished(events, 100_000)));
assert.deepEqual(squares.map(Math.sqrt), numbers);
assert.deepEqual(runs.sort((one, other) => one - other), numbers);
assert.equal(await queue.getCompletedCount(), numbers.length);
await queue.obliterate();
await Promise.all(all.map((one) => one.close()));

stdout.write("passed\n");
