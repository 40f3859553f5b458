// Everyday calls of a Node.js client: node_caches.js NAME URL.
// Each call must have its effect. Some may throw instead, and then their names are printed.
const { deepStrictEqual: equal, ok } = require("node:assert");

const HOUR = 3600;
const LARGE = "0123456789".repeat(100000);

async function mayBeRefused(name, call) {
  try {
    await call();
  } catch (error) {
    ok(/^(ERR|UNSUPPORTED|EXECABORT) /.test(error.message), error);
    console.log(name);
  }
}

async function ioredis(url) {
  const Redis = require("ioredis");
  const r = new Redis(url);
  r.on("error", (error) => ok(false, error));
  equal(await r.set("a", LARGE, "EX", HOUR), "OK");
  equal(await r.mget("a", "none"), [LARGE, null]);
  equal(await r.multi().incr("n").expire("n", HOUR).exec(), [[null, 1], [null, 1]]);
  equal(await r.pipeline().incrby("n", 2).getdel("a").exec(), [[null, 3], [null, LARGE]]);
  ok((await r.ttl("n")) > HOUR - 600);
  equal(await r.set(Buffer.of(255), Buffer.of(0, 254)), "OK");
  equal(await r.getBuffer(Buffer.of(255)), Buffer.of(0, 254));
  equal((await r.scanStream({ match: "n*" }).toArray()).flat(), ["n"]);
  await mayBeRefused("defineCommand", async () => {
    r.defineCommand("one", { numberOfKeys: 0, lua: "return 1" });
    equal(await r.one(), 1);
  });
  await mayBeRefused("hset", async () => equal(await r.multi().hset("h", "f", 1).exec(), [[null, 1]]));
  equal(await r.flushdb(), "OK");
  equal(await r.keys("*"), []);
  await r.quit();
}

// Keyv reports failures as events, so effects are checked.
async function keyv(url) {
  const { createKeyv } = require("@keyv/redis");
  const cache = createKeyv(url), other = createKeyv(url, { namespace: "other" });
  for (const each of [cache, other]) each.on("error", (error) => ok(false, error));
  await cache.set("a", { large: LARGE }, HOUR * 1000);
  equal(await cache.get("a"), { large: LARGE });
  await cache.setMany([{ key: "b", value: 2 }, { key: "c", value: 3, ttl: HOUR * 1000 }]);
  equal(await cache.getMany(["b", "none", "c"]), [2, undefined, 3]);
  equal(await cache.hasMany(["b", "none"]), [true, false]);
  equal([await cache.delete("a"), await cache.has("a")], [true, false]);
  await cache.deleteMany(["b"]);
  equal(await cache.get("b"), undefined);
  await other.setMany(Array.from({ length: 300 }, (_, i) => ({ key: `k${i}`, value: i })));
  equal((await Array.fromAsync(other.iterator())).length, 300);
  await other.clear();
  equal([await other.get("k299"), await cache.get("c")], [undefined, 3]);
  await cache.clear();
  equal(await cache.get("c"), undefined);
  await Promise.all([cache.disconnect(), other.disconnect()]);
}

({ ioredis, keyv })[process.argv[2]](process.argv[3]);
