// Send a GET and then a POST on one connection, and print the POST's status and protocol.
//
//   node post.mjs URL ADDRESS VERSION
import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import https from "node:https";

const [url, address, version] = process.argv.slice(2);
const { protocol, hostname } = new URL(url);
const origin = `${protocol}//${address}`;
const tls = { servername: hostname, rejectUnauthorized: false };

function overHttp1() {
  const library = protocol === "https:" ? https : http;
  const agent = new library.Agent({ keepAlive: true, maxSockets: 1, ...tls });
  return async (method, path, body) => {
    const request = library.request(origin + path, { agent, method, headers: { host: hostname } });
    const [response] = await once(request.end(body), "response");
    await once(response.resume(), "end");
    return response.statusCode;
  };
}

function overHttp2() {
  const session = http2.connect(origin, tls);
  return async (method, path, body) => {
    const stream = session.request({ ":method": method, ":path": path, ":authority": hostname });
    const [headers] = await once(stream.end(body).resume(), "response");
    return headers[":status"];
  };
}

const send = version === "2" ? overHttp2() : overHttp1();
await send("GET", "/");
console.log(`${await send("POST", "/drop", "order").catch(String)} ${version}`);
process.exit();
