// 100 clients arrive each second. Each writes a key, and then reads it ten times, a second apart.
//
//   k6 run -e ADDRESS=localhost:8080 -e DURATION=2h deploy/compose/k6.js

import { check, sleep } from "k6";
import execution from "k6/execution";
import http from "k6/http";

const BASE = `http://${__ENV.ADDRESS ?? "localhost:8080"}`;
const READS = 10;

/** @type {import("k6/options").Options} */
export const options = {
  scenarios: {
    clients: {
      executor: "constant-arrival-rate",
      rate: 100,
      duration: __ENV.DURATION ?? "1m",
      preAllocatedVUs: 1200,
    },
  },
  // The proxy accepts only 1,000 connections, so clients must not hold one between two reads.
  noConnectionReuse: true,
  thresholds: { checks: ["rate==1"], dropped_iterations: ["count==0"] },
};

export default function () {
  const [key, value] = [`k6-${execution.scenario.iterationInTest}`, String(Date.now())];
  const written = http.post(`${BASE}/set`, { key, value }, { tags: { name: "set" } });
  if (!check(written, { "the write is acknowledged": ({ status }) => status === 200 })) return;
  for (let read = 0; read < READS; read++) {
    sleep(1);
    const found = http.get(`${BASE}/get?key=${key}`, { tags: { name: "get" } });
    check(found, { "a read returns the write": ({ body }) => body === value });
  }
}
