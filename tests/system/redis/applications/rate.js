// Prints the jobs a second that BullMQ adds and completes at REDIS_URL, with the given concurrency.
// `front bullmq` in benches/ runs it.

import { performance } from "node:perf_hooks";
import { argv, env, stdout } from "node:process";
import { Queue, Worker } from "bullmq";

const JOBS = 5_000;
const concurrency = Number(argv[2]);
const connection = { url: env.REDIS_URL };
const queue = new Queue("rate", { connection });
const worker = new Worker("rate", async () => {}, { connection, concurrency });
await worker.waitUntilReady();

let added = 0;
let completed = 0;
async function produce() {
  while (added++ < JOBS) {
    await queue.add("job", { text: "x".repeat(100) }, { removeOnComplete: true });
  }
}

const began = performance.now();
const done = new Promise((resolve) => worker.on("completed", () => ++completed === JOBS && resolve()));
await Promise.all([done, ...Array.from({ length: concurrency }, produce)]);
stdout.write(`${(1_000 * JOBS) / (performance.now() - began)}\n`);
await worker.close();
await queue.close();
