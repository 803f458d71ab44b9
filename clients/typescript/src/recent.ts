/** A map of a limited size. It forgets the key that was set longest ago. */
export class Recent<K, V> extends Map<K, V> {
  readonly #sizeMax: number;

  constructor(sizeMax: number) {
    super();
    this.#sizeMax = sizeMax;
  }

  override set(key: K, value: V): this {
    this.delete(key);
    if (this.size >= this.#sizeMax) this.delete(this.keys().next().value as K);
    return super.set(key, value);
  }
}
