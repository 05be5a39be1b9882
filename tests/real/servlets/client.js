// Calls a method of Feed.java with stock grpc-js, once for each number, on one connection.
// It prints a line for each message (its SHA-256) and for each status.
//
// usage: node client.js ADDRESS CHANNEL_OPTIONS_JSON METHOD NUMBER...

const { createHash } = require("node:crypto");
const grpc = require("@grpc/grpc-js");

const verbatim = (bytes) => bytes;

function call(client, method, number) {
  const path = `/feed.Feed/${method}`;
  return new Promise((resolve) => {
    const stream = client.makeServerStreamRequest(path, verbatim, verbatim, Buffer.from(number));
    stream.on("data", (message) => console.log(createHash("sha256").update(message).digest("hex")));
    stream.on("error", (error) => resolve(`${grpc.status[error.code]}: ${error.details}`));
    stream.on("end", () => resolve("OK"));
  });
}

async function main([address, options, method, ...numbers]) {
  const credentials = grpc.credentials.createInsecure();
  const client = new grpc.Client(address, credentials, JSON.parse(options));
  for (const number of numbers) {
    console.log(await call(client, method, number));
  }
  client.close();
}

main(process.argv.slice(2));
