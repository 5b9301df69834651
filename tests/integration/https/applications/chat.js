// Connect ten Socket.IO clients, alternating between the nodes, and print each one's replica.
const https = require("https");
const { io } = require("socket.io-client");

const [ca, ...nodes] = process.argv.slice(2);
const agent = new https.Agent();
const connect = agent.createConnection.bind(agent);
let count = 0;
agent.createConnection = (options) => connect({ ...options, ca, host: nodes[count++ % nodes.length] });

for (let index = 0; index < 10; index++) {
  const extraHeaders = { "X-Forwarded-For": `192.0.2.${index}` };
  const options = { agent, extraHeaders, forceNew: true, reconnection: false };
  const socket = io("https://chat.internal", options);
  socket.on("connect_error", (error) => console.error(error.message));
  socket.io.engine.on("upgrade", async () => {
    console.log(await socket.emitWithAck("pid"));
    socket.close();
  });
}
