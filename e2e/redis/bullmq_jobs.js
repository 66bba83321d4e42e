// A BullMQ worker or producer. `jobs` describes the arguments.
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const RETRY_MS = 200;
const [mode, port, first, end, pauseMs] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };
const reportError = (error) => console.log(`error: ${error.message}`);

function work() {
  const double = async (job) => {
    console.log(`ran ${job.data.number}`);
    return 2 * job.data.number;
  };
  // A job whose delivery was lost with a proxy returns to the queue when its lock expires.
  const options = { connection, concurrency: 8, lockDuration: 15000, stalledInterval: 5000, maxStalledCount: 100 };
  new Worker("jobs", double, options).on("error", reportError);
}

async function add() {
  const queue = new Queue("jobs", { connection }).on("error", reportError);
  for (let number = Number(first); number < Number(end); number++) {
    for (;;) {
      try {
        await queue.add("double", { number }, { jobId: `job-${number}` });
        break;
      } catch (error) {
        reportError(error);
        await sleep(RETRY_MS);
      }
    }
    console.log(`added ${number}`);
    await sleep(Number(pauseMs));
  }
  await queue.close();
}

if (mode === "work") work();
else add();
