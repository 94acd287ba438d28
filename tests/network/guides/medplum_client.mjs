// Sends messages with @medplum/hl7 and prints the code of each acknowledgment, or "closed".
// Arguments: the package.json that has the library, and a JSON file with the job.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import net from "node:net";
import tls from "node:tls";

const require = createRequire(process.argv[2]);
const { Hl7Message } = require("@medplum/core");
const { Hl7Connection } = require("@medplum/hl7");

const job = JSON.parse(readFileSync(process.argv[3], "utf8"));
const [host, port] = job.address.split(":");
const keys = Object.entries(job.tls).map(([name, path]) => [name, readFileSync(path)]);
const socket = (keys.length ? tls : net).connect({ host, port, ...Object.fromEntries(keys) });
await once(socket, keys.length ? "secureConnect" : "connect");
socket.on("close", () => {
  console.log("closed");
  process.exit();
});
const connection = new Hl7Connection(socket);
for (const text of job.messages) {
  const acknowledgment = await connection.sendAndWait(Hl7Message.parse(text), {
    returnAck: "first",
  });
  console.log(acknowledgment.getSegment("MSA").getField(1).toString());
}
process.exit();
