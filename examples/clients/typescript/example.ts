// Writes, reads, counts and scans through the gRPC gateway. Run it with `npm install && npm start`.
import { randomUUID } from "node:crypto";
import { createClient, type Interceptor } from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";
import { Gateway } from "#gateway";

const authenticate: Interceptor = (next) => (request) => {
  if (process.env.UNDB_TOKEN) request.header.set("authorization", `Bearer ${process.env.UNDB_TOKEN}`);
  return next(request);
};
const baseUrl = `http://${process.env.UNDB_GATEWAY ?? "127.0.0.1:7384"}`;
const gateway = createClient(Gateway, createGrpcTransport({ baseUrl, interceptors: [authenticate] }));

const table = "default";
const key = Buffer.from("typescript");
await gateway.put({ table, key, value: Buffer.from("hello") });
const { record } = await gateway.get({ table, key });
console.log(new TextDecoder().decode(record?.value));

// A request with an idempotency key is safe to repeat: both calls return the same sum.
const idempotencyKey = { id: randomUUID(), createdMs: BigInt(Date.now()) };
for (let attempt = 0; attempt < 2; attempt++) {
  const { result } = await gateway.increment({ table, key, sortKey: Buffer.from("visits"), by: 1n, idempotencyKey });
  console.log(`${result?.number}`);
}

for await (const page of gateway.scan({ table, span: { span: { case: "within", value: { key } } } })) {
  console.log(`${page.entries.length} records`);
}
