import express from "express";
import { createClient } from "redis";

const { PORT, NARUN_CONNECT_REDIS_ADDRESS, REDIS_PASSWORD } = process.env;

const redis = createClient({ url: `redis://${NARUN_CONNECT_REDIS_ADDRESS}`, password: REDIS_PASSWORD });
// Without a listener, a lost connection would stop the process. With one, the client reconnects.
redis.on("error", console.error);
await redis.connect();

/**
 * Responds with the number of orders that the worker has shipped.
 * @param {express.Request} _request
 * @param {express.Response} response
 */
async function stats(_request, response) {
  response.json({ shipped: await redis.sCard("shipped") });
}

express().get("/", stats).listen(PORT);
