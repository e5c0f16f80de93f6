// Numbers of variable length, as Avro and Protobuf write them.

/** Bytes, and how far they were read. */
export class Cursor {
  constructor(data, at = 0, end = data.length) {
    this.data = data;
    this.at = at;
    this.end = end;
    this.view = new DataView(data.buffer, data.byteOffset, data.byteLength);
  }

  /** Return the position of the next bytes, and skip them. */
  skip(size) {
    if (size < 0 || this.at + size > this.end) throw new Error("the data ends too early");
    const at = this.at;
    this.at += size;
    return at;
  }

  take(size) {
    const at = this.skip(size);
    return this.data.subarray(at, at + size);
  }

  /** Return an unsigned number of up to 64 bits. */
  varint() {
    let number = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = this.data[this.skip(1)];
      number |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return BigInt.asUintN(64, number);
    }
    throw new Error("a number is too long");
  }

  zigzag() {
    const number = this.varint();
    return (number >> 1n) ^ -(number & 1n);
  }
}

/** Convert a BigInt to a Number, if that is exact. */
export function plain(number) {
  return number >= Number.MIN_SAFE_INTEGER && number <= Number.MAX_SAFE_INTEGER ? Number(number) : number;
}
