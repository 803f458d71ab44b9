// Functions of QuickJS that the libraries of TypeScript lack.

interface Uint8ArrayConstructor {
  fromBase64(text: string): Uint8Array;
}

interface Uint8Array {
  toBase64(): string;
}
