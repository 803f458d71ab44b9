/// <reference types="node" preserve="true" />

// The package is CommonJS, which `import` loads too. So a program has one copy of each error class.

import "./bundles.js";

export type { Data, Key } from "./arguments.js";
export { Client, type ClientOptions } from "./client.js";
export type { AbsentEntry, Applied, Entry, PresentEntry, Version, Written } from "./entries.js";
export * as errors from "./errors.js";
export type { CallOptions, RequestDefaults, WriteOptions } from "./options.js";
export type { BatchDelete, BatchOptions, BatchPut, DeleteRangeOptions } from "./requests/batches.js";
export type { Cursor } from "./requests/cursor.js";
export type {
  Counter,
  DocumentEntry,
  Hits,
  HyperLogLog,
  JsonDocument,
  LwwMap,
  Maximum,
  OrSet,
  Stock,
} from "./requests/data-types.js";
export type { FilterOptions, Operators, Where } from "./requests/filters.js";
export type { GetManyOptions } from "./requests/get-many.js";
export { Decimal } from "./requests/json.js";
export type { DeleteOptions, PutOptions, TouchOptions } from "./requests/keys.js";
export type {
  AlterKeyspaceOptions,
  CreateKeyspaceOptions,
  DropKeyspaceOptions,
  Keyspace,
  KeyspaceSettings,
} from "./requests/keyspaces.js";
export type { Change, Live, RangeOptions, Reset, ScanOptions, WatchEvent, WatchOptions } from "./requests/listings.js";
export type { Lock, LockOptions } from "./requests/lock.js";
export type { OperationOptions } from "./requests/operations.js";
export type {
  Committed,
  ItemResult,
  TransactApply,
  TransactCheck,
  TransactDelete,
  TransactGet,
  TransactItem,
  TransactPut,
} from "./requests/transact.js";
export type { Lifetime, Transaction } from "./requests/transaction.js";
export type { UpdateOptions, Updater } from "./requests/update.js";
export type { Tls } from "./transport/settings.js";
