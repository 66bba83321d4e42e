// node load.js HOST:PORT: sends a light load to the Redis port until it is killed. Its rate and its hot spot drift.
const { readFileSync } = require("fs");
const { connect } = require("net");

const [host, port] = process.argv[2].split(":");
const token = readFileSync("client.token", "utf8").trim();
const perSecond = { "shop-orders": 110, "shop-carts": 40, "billing-events": 20, "billing-accounts": 10 };
const began = Date.now();

for (const [table, rate] of Object.entries(perSecond)) {
  const socket = connect(port, host).resume();
  const send = (...words) => socket.write(`*${words.length}\r\n${words.map((w) => `$${w.length}\r\n${w}\r\n`).join("")}`);
  send("AUTH", token);
  send("SELECT", table);
  setInterval(() => {
    const minutes = (Date.now() - began) / 60000;
    for (let n = 0; n < (rate / 4) * (1 + 0.35 * Math.sin(minutes * 1.3 + rate)); n++) {
      const place = (0.15 + minutes / 18 + (Math.random() + Math.random() + Math.random() - 1.5) * 0.2 + 1) % 1;
      const key = `order/${String(Math.floor(place * 1e5)).padStart(5, "0")}`;
      if (Math.random() < 0.2) send("SET", key, "x".repeat(1000));
      else send("GET", key);
    }
  }, 250);
}
