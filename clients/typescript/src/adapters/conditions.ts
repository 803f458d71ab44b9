import { errors } from "../index.js";

/** Resolves to whether the condition of a write has held. */
export async function held(write: Promise<unknown>): Promise<boolean> {
  try {
    await write;
    return true;
  } catch (error) {
    if (error instanceof errors.ConditionFailed) return false;
    throw error;
  }
}
