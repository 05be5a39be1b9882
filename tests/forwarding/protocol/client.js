// Makes the calls of the protocol tests with stock grpc-js, and reports what it observes.
// Orders and reports are as in tests/python/protocol_client.py.

const readline = require("node:readline");
const grpc = require("@grpc/grpc-js");

const COMPRESSION = { deflate: 1, gzip: 2 };
const verbatim = (bytes) => bytes;

function fields(place, metadata) {
  const text = (value) =>
    Buffer.isBuffer(value) ? value.toString("base64").replace(/=+$/, "") : value;
  return Object.entries(metadata.toJSON()).flatMap(([key, values]) =>
    values.map((value) => [`${place} ${key}`, text(value)]),
  );
}

function observe(client, order, request) {
  const metadata = new grpc.Metadata();
  for (const [key, value] of order.metadata) {
    // Node refuses to send this header twice.
    if (key === "authorization") metadata.remove(key);
    metadata.add(key, key.endsWith("-bin") ? Buffer.from(value, "base64") : value);
  }
  const options = order.timeout ? { deadline: Date.now() + order.timeout * 1000 } : {};
  const seen = [];
  const onReply = (error, reply) => {
    if (!error) seen.push(["reply", reply.equals(request) ? "own" : "other"]);
  };
  return new Promise((resolve) => {
    client
      .makeUnaryRequest(order.path, verbatim, verbatim, request, metadata, options, onReply)
      .on("metadata", (headers) => seen.push(...fields("header", headers)))
      .on("status", ({ code, details, metadata: trailers }) => {
        seen.push(["code", String(code)], ["message", details], ...fields("trailer", trailers));
        resolve(seen);
      });
  });
}

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const order = JSON.parse(line);
    const client = new grpc.Client(order.target, grpc.credentials.createInsecure(), {
      "grpc.enable_http_proxy": 0,
      "grpc.use_local_subchannel_pool": 1,
      "grpc.default_compression_algorithm": COMPRESSION[order.encoding] ?? 0,
    });
    const requests = order.messages.map(([head, padding]) =>
      Buffer.concat([Buffer.from(head), Buffer.alloc(padding, "x")]),
    );
    const all = await Promise.all(requests.map((request) => observe(client, order, request)));
    client.close();
    console.log(JSON.stringify(all));
  }
}

main();
