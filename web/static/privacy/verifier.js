/**
 * Verifies receipts and chain exports against a genesis file and a checkpoint, like
 * `chain/receipt.py`, `chain/lineage.py` and `node/maintenance/chain_verification.py`. It executes
 * no transactions, and relies on a quorum of validators for senders' signatures and the rules.
 */

import { toFields } from "../lib/actions.js";
import { concat, equal, fromBigEndian, fromHex, hex } from "../lib/bytes.js";
import { decode, encode } from "../lib/codec.js";
import { payload, sha256, verify } from "../lib/crypto.js";
import { ownSchema } from "../lib/node.js";
import { Problem } from "../lib/problems.js";
/** @import {Bytes} from "../lib/bytes.js" */

/** @typedef {{keys: Map<string, Bytes>, hash: Bytes}} Validators */
/**
 * @typedef {{chainId: string, hash: string, timeMs: number, validators: Validators,
 *   recovered?: string[]}} Genesis `recovered` has the hashes of the blocks for which a
 *   checkpoint's recovery statements vouch.
 */
/** @typedef {Awaited<ReturnType<typeof certified>>} Block */
/**
 * @typedef {Block[] & {recovered?: string[], statements?: Statement[], lineage?: any[]}}
 *   Checkpoint The blocks of its lineage, then its own block. Empty if there is none.
 */
/** @typedef {{hash: Bytes, height: number, parent: Bytes}} Statement A recovery's block. */
/** @typedef {{height: number, hash: Bytes, at: number, path: Bytes[]}} HistoryProof */
/**
 * @typedef {object} Verified The result of verifying a file.
 * @property {Block} block The receipt's block, or the export's last.
 * @property {number} changes How often the validators have changed.
 * @property {{id: string, sender: string, actions: Bytes[], result: string}} [receipt]
 * @property {{transactions: number, rejected: number}} [chain]
 */

/** Marks a certificate from a recovery statement, as in `chain/certificate.py`. */
export const RECOVERY_VIEW = 2 ** 32 + 1;
const GENESIS_BYTES_MAX = 8 << 20;
const RECEIPT_BYTES_MAX = 256 << 20;
const HISTORY_BYTES_MAX = 1 << 14;
const ENTRY_BYTES_MAX = 48 << 20;
const PARAMETERS_KEY = new TextEncoder().encode("parameters");
/** The size of the length that follows each of MessagePack's markers for a byte string. */
const LENGTH_BYTES = new Map([
  [0xc4, 1],
  [0xc5, 2],
  [0xc6, 4],
]);

/**
 * Parses a genesis file. Throws a `Problem` if it is invalid.
 * @param {Blob} file @returns {Promise<Genesis>}
 */
export async function readGenesis(file) {
  const schema = await ownSchema("genesis-schema");
  try {
    if (file.size > GENESIS_BYTES_MAX) throw new RangeError("too large");
    const genesis = JSON.parse(await file.text());
    const voters = /** @type {any[]} */ (genesis.members)
      .filter(({ node }) => node)
      .map(({ id, node }) => [id, fromHex(node.consensus_key)]);
    return {
      chainId: genesis.chain_id,
      hash: hex(await sha256(encode(toFields(schema, genesis, "genesis")))),
      timeMs: genesis.time_ms,
      validators: await readValidators(encode([voters])),
    };
  } catch (cause) {
    throw new Problem("proof.no_genesis", { cause });
  }
}

/**
 * Parses and verifies a checkpoint file. Throws a `Problem` if it is invalid.
 * @param {Blob} file @param {Genesis} genesis @returns {Promise<Checkpoint>}
 */
export async function readCheckpoint(file, genesis) {
  const schema = await ownSchema("checkpoint-schema");
  let network;
  try {
    if (file.size > 2 * RECEIPT_BYTES_MAX) throw new RangeError("too large");
    const { checkpoint } = JSON.parse(await file.text());
    const [genesisHash, header, certificate, lineage, recoveries = []] = toFields(
      schema,
      { recoveries: [], ...checkpoint },
      "checkpoint",
    );
    network = hex(genesisHash);
    const recovered = [];
    const statements = [];
    for (const [block, survivors, approvals] of recoveries) {
      const hash = await sha256(encode(block));
      need(approvals.length === survivors.length, "proof.unsigned", "recovery");
      for (const [, key, signature] of approvals) {
        const isValid = await verify(key, signature, payload(network, "recovery", hash));
        need(isValid, "proof.unsigned", "recovery");
      }
      recovered.push(hex(hash), hex(block[2]));
      statements.push({ hash, height: block[1], parent: block[2] });
    }
    if (network === genesis.hash) {
      const blocks = await history(header, certificate, lineage, { ...genesis, recovered });
      await checkRecoveries(statements, blocks);
      return Object.assign(blocks, { recovered, statements, lineage });
    }
  } catch (cause) {
    if (cause instanceof Problem && cause.code === "proof.unknown_suite") throw cause;
    throw new Problem(network ? "proof.broken_checkpoint" : "proof.no_checkpoint", { cause });
  }
  throw new Problem("proof.foreign_checkpoint");
}

/**
 * Throws a `Problem` unless `proof` shows that the block time of the network `genesisHash` has
 * reached `timeMs`, like `verify_time` in `client/verifier.py`.
 * @param {any} proof @param {string} genesisHash @param {number} timeMs
 */
export async function verifyTime(proof, genesisHash, timeMs) {
  const schema = await ownSchema("checkpoint-schema");
  try {
    const genesis = await readGenesis(new Blob([JSON.stringify(proof.genesis)]));
    need(genesis.hash === genesisHash, "proof.other_network", "genesis");
    const checkpoint = { recoveries: [], ...proof.checkpoint };
    const [, header, certificate, lineage] = toFields(schema, checkpoint, "checkpoint");
    const headers = [header, ...array(lineage).map(([each]) => each)];
    const recovered = await Promise.all(headers.map(async (it) => hex(await sha256(encode(it)))));
    await history(header, certificate, lineage, { ...genesis, recovered });
    need(timeMs <= readHeader(header).timeMs, "proof.changed", "time");
  } catch (cause) {
    throw new Problem("cosigning.valid_too_long", { cause });
  }
}

/**
 * Requires each recovery statement to be part of the checkpoint's history, as in
 * `chain/lineage.py`.
 * @param {Statement[]} statements @param {Block[]} blocks
 */
async function checkRecoveries(statements, blocks) {
  const signed = blocks.filter((each) => each.isRecovery);
  const emptyRoot = await sha256(new Uint8Array());
  const adopted = signed.filter((each) => !equal(each.transactionRoot, emptyRoot));
  let previous = 0;
  for (const { hash, height, parent } of statements) {
    const isKnown =
      signed.some((each) => equal(each.hash, hash)) ||
      adopted.some((each) => each.height + 1 === height && equal(each.hash, parent));
    const isInOrder = previous < height && height <= blocks[blocks.length - 1].height;
    need(isKnown && isInOrder, "proof.changed", "recovery");
    previous = height;
  }
}

/**
 * Parses a history proof without verifying it. Throws a `Problem` if it is malformed.
 * @param {Blob} file @returns {Promise<HistoryProof>}
 */
export async function readHistory(file) {
  const schema = await ownSchema("history-schema");
  try {
    if (file.size > HISTORY_BYTES_MAX) throw new RangeError("too large");
    const [height, hash, at, path] = toFields(schema, JSON.parse(await file.text()), "history");
    return { height, hash: bytes(hash, 32), at, path: array(path).map((it) => bytes(it, 32)) };
  } catch (cause) {
    throw new Problem("proof.no_history", { cause });
  }
}

/**
 * Returns whether hashes alone link a verified file to the checkpoint, like `Checkpoint.confirms`.
 * Throws a `Problem` if `proof` is invalid or shows another block.
 * @param {Checkpoint} checkpoint @param {Verified} verified @param {HistoryProof} [proof]
 */
export async function confirms(checkpoint, { block }, proof) {
  const known = checkpoint.at(-1);
  const place = `block ${block.height}`;
  if (!proof) {
    if (!known) return false;
    return equal(block.hash, known.hash) || equal(block.hash, known.parent);
  }
  need(known, "proof.unrelated_history", "checkpoint");
  const [earlier, later] = [block, known].sort((one, other) => one.height - other.height);
  const fits = proof.height === earlier.height && proof.at === later.height;
  need(fits, "proof.unrelated_history", place);
  need(equal(await rootOfHistory(proof), later.historyRoot), "proof.broken_history", place);
  need(equal(proof.hash, earlier.hash), "proof.contradicts_checkpoint", place);
  return block.height < known.height;
}

/**
 * Returns the history root to which a proof leads. The two heights determine each sibling's side.
 * @param {HistoryProof} proof
 */
async function rootOfHistory({ height, hash, at, path }) {
  const lefts = [];
  // Heights can exceed the 32 bits of JavaScript's bitwise operators.
  for (let width = 1; width < at; width *= 2) {
    const index = Math.floor(height / width);
    const isLeft = index % 2 === 1;
    if (isLeft || (index + 1) * width < at) lefts.push(isLeft);
  }
  need(height < at && lefts.length === path.length, "proof.broken_history", "path");
  return climb(hash, path, lefts);
}

/**
 * Verifies a receipt or export and returns what it proves. Throws a `Problem` if invalid.
 * @param {Blob} file @param {Genesis} genesis
 * @param {(share: number) => void} onProgress @param {Checkpoint} checkpoint
 * @returns {Promise<Verified>}
 */
export async function verifyFile(file, genesis, onProgress, checkpoint = []) {
  const trusted = { ...genesis, recovered: checkpoint.recovered };
  try {
    const [marker] = await read(file, 0, 1);
    if (LENGTH_BYTES.has(marker))
      return await verifyChain(frames(file, onProgress), trusted, checkpoint);
    need(file.size <= RECEIPT_BYTES_MAX, "proof.malformed", "size");
    return await verifyReceipt(await read(file, 0, file.size), trusted, checkpoint);
  } catch (cause) {
    throw cause instanceof Problem ? cause : new Problem("proof.malformed", { cause });
  }
}

/**
 * Verifies a block through its lineage, and returns the lineage's blocks followed by that block.
 * @param {any} header @param {unknown} certificate @param {unknown} lineage
 * @param {Genesis} genesis
 */
async function history(header, certificate, lineage, genesis) {
  const blocks = [];
  let validators = genesis.validators;
  for (const step of array(lineage)) {
    const [stepHeader, stepCertificate, following] = array(step, 3);
    const change = await certified(stepHeader, stepCertificate, validators, genesis);
    const isInOrder = (blocks.at(-1)?.height ?? 0) < change.height && change.height < header[1];
    need(isInOrder, "proof.changed", "lineage order");
    validators = await validatorsAfter(change, validators, bytes(following));
    blocks.push(change);
  }
  return [...blocks, await certified(header, certificate, validators, genesis)];
}

/**
 * Returns the `lineage` of `header`, preceded by any of the checkpoint's steps that lead up to it.
 * @param {Checkpoint} checkpoint @param {unknown} header @param {unknown} lineage
 */
function complete(checkpoint, header, lineage) {
  const steps = array(lineage);
  const first = readHeader(steps.length ? steps[0][0] : header);
  const earlier = (checkpoint.lineage ?? []).filter((_, i) => checkpoint[i].height < first.height);
  const last = checkpoint[earlier.length - 1];
  return last && equal(last.nextVoters, bytes(first.voters)) ? [...earlier, ...steps] : steps;
}

/**
 * Requires `block` to agree with the checkpoint's nearest blocks before and after it.
 * @param {Checkpoint} checkpoint @param {Block} block
 */
function checkBlock(checkpoint, block) {
  const before = checkpoint.findLast((each) => each.height < block.height);
  const after = checkpoint.find((each) => each.height >= block.height);
  const fitsAfter =
    !after ||
    equal(after.hash, block.hash) ||
    (equal(block.voters, after.voters) && !changesValidators(block) && canPrecede(block, after));
  const fits = fitsAfter && (!before || canPrecede(before, block));
  need(fits, "proof.contradicts_checkpoint", `block ${block.height}`);
}

/** @param {Block} earlier @param {Block} later */
const canPrecede = (earlier, later) =>
  earlier.height < later.height &&
  (later.height !== earlier.height + 1 || equal(later.parent, earlier.hash));

/** @param {Block} block */
const changesValidators = (block) => !equal(block.voters, block.nextVoters);

/**
 * @param {Bytes} raw @param {Genesis} genesis @param {Checkpoint} checkpoint
 * @returns {Promise<Verified>}
 */
async function verifyReceipt(raw, genesis, checkpoint) {
  const [signed, result, sides, transactionPath, resultPath, header, certificate, lineage] = array(
    decode(raw),
    8,
  );
  const blocks = await history(header, certificate, complete(checkpoint, header, lineage), genesis);
  const block = blocks[blocks.length - 1];
  for (const each of blocks) checkBlock(checkpoint, each);
  const shown = new Set(blocks.map((each) => each.height));
  const omitsChange = checkpoint
    .filter(changesValidators)
    .some(({ height }) => height < block.height && !shown.has(height));
  need(!omitsChange, "proof.contradicts_checkpoint", "lineage");
  const { id, body, leaf } = await readTransaction(signed);
  need(
    equal(await rootOfPath(leaf, sides, transactionPath), block.transactionRoot),
    "proof.changed",
    "transaction",
  );
  need(
    resultPath.length === transactionPath.length &&
      equal(await rootOfPath(encode(result), sides, resultPath), block.resultRoot),
    "proof.changed",
    "result",
  );
  const [sender, , , actions] = decode(body);
  const receipt = { id: hex(id), sender: hex(sender), actions, result: result[0] };
  return { block, changes: blocks.length - 1, receipt };
}

/**
 * @param {AsyncGenerator<Bytes>} entries @param {Genesis} genesis @param {Checkpoint} checkpoint
 * @returns {Promise<Verified>}
 */
async function verifyChain(entries, genesis, checkpoint) {
  const next = async () => decode((await entries.next()).value);
  const [magic, chainId, genesisHash, height, rulesVersion] = array(await next(), 5);
  need(magic === "medlock-chain", "proof.malformed", "head");
  need(
    chainId === genesis.chainId && hex(bytes(genesisHash)) === genesis.hash,
    "proof.other_network",
    "head",
  );
  const chain = { transactions: 0, rejected: 0 };
  let validators = genesis.validators;
  let changes = 0;
  /** @type {Block | undefined} */
  let last;
  while ((last?.height ?? 0) !== height) {
    const [whole, certificate, results, following] = array(await next(), 4);
    const [header, transactions] = array(whole, 2);
    const block = await certified(header, certificate, validators, genesis);
    const place = `block ${block.height}`;
    // Hashing block 0 would require the ledger's state. Block 1's signatures bind it to genesis.
    const follows = last
      ? block.height === last.height + 1 && equal(block.parent, last.hash)
      : block.height === 1;
    need(follows && block.timeMs > (last ?? genesis).timeMs, "proof.changed", `${place}: order`);
    checkBlock(checkpoint, block);
    const signed = await Promise.all(array(transactions).map(readTransaction));
    need(
      equal(await merkleRoot(signed.map(({ leaf }) => leaf)), block.transactionRoot),
      "proof.changed",
      `${place}: transactions`,
    );
    need(
      equal(await merkleRoot(array(results).map(encode)), block.resultRoot),
      "proof.changed",
      `${place}: results`,
    );
    validators = await validatorsAfter(block, validators, following);
    if (following !== null) changes++;
    chain.transactions += signed.length;
    chain.rejected += array(results).filter(([code]) => code !== "ok").length;
    last = block;
  }
  need(last, "proof.empty", "blocks");
  // The state follows in pages, of which the last is empty. It is only checked for truncation, and
  // for the rules version in the head. The parameters leave out version 1, which is the default.
  let page;
  let activeVersion;
  do {
    [page] = array(await next(), 1);
    const parameters = array(page).find((entry) => equal(bytes(array(entry)[0]), PARAMETERS_KEY));
    if (parameters) activeVersion = decode(bytes(parameters[1])).rules_version ?? 1;
  } while (page.length > 0);
  need(rulesVersion === activeVersion, "proof.changed", "head");
  need((await entries.next()).done, "proof.malformed", "end");
  return { block: last, changes, chain };
}

/**
 * Returns a header's fields if a quorum of `validators` signed it and every signature is valid. The
 * hash covers each field with its type.
 * @param {unknown} header @param {unknown} certificate @param {Validators} validators
 * @param {Genesis} genesis
 */
async function certified(header, certificate, validators, genesis) {
  const fields = readHeader(header);
  const { chainId, height, voters } = fields;
  const [signedHeight, view, signedHash, seals] = array(certificate, 4);
  const hash = await sha256(encode(header));
  const place = `block ${Number(height)}`;
  need(
    signedHeight === height && equal(bytes(signedHash), hash),
    "proof.changed",
    `${place}: header`,
  );
  need(chainId === genesis.chainId, "proof.other_network", place);
  need(equal(bytes(voters), validators.hash), "proof.unsigned", `${place}: validators`);
  const isRecovery = view === RECOVERY_VIEW;
  const domain = isRecovery ? "recovery" : "commit";
  const message = payload(genesis.hash, domain, encode(["commit", height, view, hash]));
  /** @type {string[]} */
  const signers = [];
  for (const seal of array(seals)) {
    const [member, signature] = array(seal, 2);
    const key = validators.keys.get(member);
    need(key && member > (signers.at(-1) ?? ""), "proof.unsigned", `${place}: signers`);
    need(
      await verify(key, bytes(signature), message),
      "proof.unsigned",
      `${place}: signature of ${member}`,
    );
    signers.push(member);
  }
  const validatorCount = validators.keys.size;
  const needed = isRecovery ? validatorCount / 2 : quorum(validatorCount);
  need(signers.length >= needed, "proof.unsigned", `${place}: quorum`);
  need(!isRecovery || genesis.recovered?.includes(hex(hash)), "proof.needs_statement", place);
  return { ...fields, hash, signers, validatorCount, isRecovery };
}

/** Names the fields of a header that the verifier uses. @param {unknown} header */
function readHeader(header) {
  const [chainId, height, parent, timeMs, , ...hashes] = array(header, 11);
  const [transactionRoot, resultRoot, , voters, nextVoters, historyRoot] = hashes;
  const roots = { transactionRoot, resultRoot, historyRoot };
  return { chainId, height, parent, timeMs, voters, nextVoters, ...roots };
}

/** Returns the quorum for `n` validators, as in `chain/validators.py`. @param {number} n */
const quorum = (n) => Math.floor((n + Math.floor((n - 1) / 3)) / 2) + 1;

/**
 * Returns the validator set that follows `block`.
 * @param {Block} block @param {Validators} before @param {unknown} raw Null if nothing changes.
 */
async function validatorsAfter(block, before, raw) {
  const after = raw === null ? before : await readValidators(bytes(raw));
  const isAnnounced =
    equal(after.hash, block.nextVoters) && (raw === null) === equal(after.hash, before.hash);
  need(isAnnounced, "proof.changed", `block ${block.height}: next validators`);
  return after;
}

/** @param {Bytes} raw @returns {Promise<Validators>} */
const readValidators = async (raw) => ({ keys: new Map(decode(raw)[0]), hash: await sha256(raw) });

/** @param {unknown} raw */
async function readTransaction(raw) {
  const [body] = array(decode(bytes(raw)), 3);
  const id = await sha256(bytes(body));
  return { id, body, leaf: bytes(raw) };
}

/**
 * Returns the Merkle root of `leaves` (RFC 6962 §2.1).
 * @param {Bytes[]} leaves @returns {Promise<Bytes>}
 */
async function merkleRoot(leaves) {
  if (leaves.length < 2) return sha256(leaves.length ? concat([0], leaves[0]) : concat());
  const split = 2 ** (31 - Math.clz32(leaves.length - 1));
  const halves = await Promise.all([leaves.slice(0, split), leaves.slice(split)].map(merkleRoot));
  return sha256(concat([1], ...halves));
}

/** @param {Bytes} leaf @param {number} sides Bit i is set if sibling i is on the left. @param {unknown} path */
async function rootOfPath(leaf, sides, path) {
  const siblings = array(path).map((each) => bytes(each, 32));
  const fits =
    siblings.length <= 32 && Number.isInteger(sides) && sides >= 0 && sides < 2 ** siblings.length;
  need(fits, "proof.changed", "sides");
  const lefts = siblings.map((_, place) => Boolean((sides >>> place) & 1));
  return climb(leaf, siblings, lefts);
}

/**
 * Hashes a leaf up to its root.
 * @param {Bytes} leaf @param {Bytes[]} siblings @param {boolean[]} lefts Which are on the left.
 */
async function climb(leaf, siblings, lefts) {
  let digest = await merkleRoot([leaf]);
  for (const [place, sibling] of siblings.entries()) {
    const pair = lefts[place] ? [sibling, digest] : [digest, sibling];
    digest = await sha256(concat([1], ...pair));
  }
  return digest;
}

/**
 * Yields an export's frames one at a time, because the file may not fit in memory.
 * @param {Blob} file @param {(share: number) => void} onProgress
 */
async function* frames(file, onProgress) {
  for (let offset = 0; offset < file.size; onProgress(offset / file.size)) {
    const head = await read(file, offset, 5);
    const lengthBytes = LENGTH_BYTES.get(head[0]);
    need(lengthBytes, "proof.malformed", `byte ${offset}`);
    const start = offset + 1 + lengthBytes;
    const size = fromBigEndian(head.subarray(1, 1 + lengthBytes));
    need(size <= ENTRY_BYTES_MAX && start + size <= file.size, "proof.malformed", `byte ${offset}`);
    yield read(file, start, size);
    offset = start + size;
  }
}

/** @param {Blob} file @param {number} start @param {number} size */
const read = async (file, start, size) =>
  new Uint8Array(await file.slice(start, start + size).arrayBuffer());

/** @param {unknown} value @param {number} [length] @returns {any[]} */
function array(value, length) {
  need(
    Array.isArray(value) && value.length === (length ?? value.length),
    "proof.malformed",
    "array",
  );
  return value;
}

/** @param {unknown} value @param {number} [length] */
function bytes(value, length) {
  need(
    value instanceof Uint8Array && value.length === (length ?? value.length),
    "proof.malformed",
    "bytes",
  );
  return /** @type {Bytes} */ (value);
}

/** @param {unknown} holds @param {string} code @param {string} detail The location. @returns {asserts holds} */
function need(holds, code, detail) {
  if (!holds) throw new Problem(code, { document: { detail } });
}
