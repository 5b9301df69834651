// Express and Socket.IO with their defaults, and so without a SIGTERM handler.
const app = require("express")();
app.all("/cgi-bin/wait", (request, response) => {
  setTimeout(() => response.send("done"), 1000 * request.url.split("?")[1]);
});
app.get("/pid", (request, response) => response.send(`${process.pid}`));
require("socket.io")(app.listen(process.env.PORT)).on("connection", (socket) => {
  socket.on("pid", (reply) => reply(process.pid));
});
