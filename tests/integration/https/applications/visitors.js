// Send requests on persistent connections until stdin closes, and print each outcome.
const http2 = require("http2");
const https = require("https");
const { text } = require("stream/consumers");
const { once } = require("events");
const { setTimeout: sleep } = require("timers/promises");

const [ca, sites, ...nodes] = process.argv.slice(2);
let isRunning = true;
process.stdin.on("end", () => (isRunning = false)).resume();

function http1Client(host, servername) {
  const agent = new https.Agent({ keepAlive: true, ca, servername });
  return async (method, path) => {
    const request = https.request({ agent, host, method, path, headers: { host: servername } });
    return text((await once(request.end(), "response"))[0]);
  };
}

function http2Client(host, servername) {
  const session = http2.connect(`https://${host}`, { ca, servername });
  return (method, path) =>
    text(session.request({ ":authority": servername, ":method": method, ":path": path }).end());
}

async function visit(send, name, seconds) {
  for (let count = 0; isRunning; count++) {
    const outcome = await send(count % 2 ? "GET" : "POST", `/cgi-bin/wait?${seconds}`).catch(String);
    console.log(name, seconds, JSON.stringify(outcome));
    await sleep(400); // Stay below the 1,000 requests after which nginx ends a connection.
  }
}

const visits = Object.entries(JSON.parse(sites)).flatMap(([name, durations]) =>
  durations.flatMap((seconds) =>
    nodes.flatMap((node) =>
      [http1Client, http2Client].map((client) => visit(client(node, name), name, seconds)),
    ),
  ),
);
Promise.all(visits).then(() => process.exit());
