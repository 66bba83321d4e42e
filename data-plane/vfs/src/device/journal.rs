//! Batches of bytes that are durable whole or not at all, each written twice.
//!
//! ```text
//! half:    batch 0: the whole catalog | batch: changes | batch: changes | blocks of older generations
//! block:   device id | number in its half | generation | first block of its batch | bytes of the batch | payload | crc32c
//! ```
//! When a half is full, and at every open, the next generation begins in the other one. So no block is written twice in a
//! generation, what a crash tore is never built upon, and an open mends a copy that has rotted.
//!
//! A batch begins only when the one before it is flushed. So one that lacks a block in both copies is the tail of a crash if
//! nothing follows it, and otherwise damage, which is refused. Known limit: where both copies of the very last batch rot, and
//! the disk reports no error, that looks like a crash.

use std::collections::BTreeMap;
use std::io;

use super::disk::{BLOCK, Disk};
use super::label::Label;
use super::{damaged, put_numbers, seal, take_numbers, unseal};

const PAYLOAD_BYTES: usize = BLOCK - 5 * 8 - 4;
const READ_BLOCKS: u64 = 256;

/// Where the next batch goes.
pub(super) struct Journal {
    label: Label,
    half: u64,
    /// No block on the device has a higher one.
    generation: u64,
    next_block: u64,
}

impl Journal {
    /// That of a new device.
    pub fn new(label: Label) -> Journal {
        Journal { label, half: 1, generation: 0, next_block: 0 }
    }

    /// Gives all batches that count, back to back. Never writes. [`Journal::turn`] must come before the next append.
    pub fn read(disk: &Disk, label: Label) -> io::Result<(Journal, Vec<u8>)> {
        let mut halves = [Half::read(disk, &label, 0)?, Half::read(disk, &label, 1)?];
        halves.sort_by_key(|half| std::cmp::Reverse(half.generation));
        if halves.iter().all(|half| !half.unreadable.contains(&0)) {
            for half in &halves {
                if let Some(bytes) = half.batches()? {
                    let generation = halves[0].generation;
                    return Ok((Journal { label, half: half.number, generation, next_block: 0 }, bytes));
                }
            }
        }
        Err(damaged("the beginning of its journal is corrupted in both copies"))
    }

    pub fn has_room(&self, batch: &[u8]) -> bool {
        (self.next_block + blocks_for(batch.len() as u64)) * BLOCK as u64 <= self.label.half_bytes
    }

    /// Goes on in the other half, whose first batch must be the whole catalog.
    pub fn turn(&mut self) {
        (self.half, self.generation, self.next_block) = (1 - self.half, self.generation.saturating_add(1), 0);
    }

    /// Durable when this returns; gives the bytes written.
    pub fn append(&mut self, disk: &Disk, batch: &[u8]) -> io::Result<usize> {
        assert!(self.has_room(batch), "{} bytes do not fit at block {}", batch.len(), self.next_block);
        let (first, len) = (self.next_block, batch.len() as u64);
        let (mut blocks, mut payloads) = (Vec::new(), batch.chunks(PAYLOAD_BYTES));
        self.next_block += blocks_for(len);
        for number in first..self.next_block {
            let mut block = Vec::with_capacity(BLOCK);
            put_numbers(&mut block, &[self.label.id, number, self.generation, first, len]);
            block.extend_from_slice(payloads.next().unwrap_or_default());
            blocks.append(&mut seal(block, BLOCK));
        }
        for at in self.label.half_at(self.half) {
            disk.write(&[&blocks], at + first * BLOCK as u64).map_err(|error| disk.poison(&error))?;
        }
        disk.flush()?;
        Ok(2 * blocks.len())
    }
}

fn blocks_for(batch_bytes: u64) -> u64 {
    batch_bytes.div_ceil(PAYLOAD_BYTES as u64).max(1)
}

/// The newest generation in a half, from whichever copy has each block.
#[derive(Default)]
struct Half {
    number: u64,
    generation: u64,
    blocks: BTreeMap<u64, Block>,
    /// On bad sectors in both copies.
    unreadable: Vec<u64>,
}

struct Block {
    generation: u64,
    first: u64,
    batch_bytes: u64,
    payload: Vec<u8>,
}

impl Block {
    fn decode(bytes: &[u8], label: &Label, number: u64) -> Option<Block> {
        take_numbers(&mut &*bytes).filter(|place| *place == [label.id, number])?;
        let mut body = unseal(bytes)?;
        let [_, _, generation, first, batch_bytes] = take_numbers(&mut body)?;
        let left = batch_bytes.checked_sub(number.checked_sub(first)? * PAYLOAD_BYTES as u64)?;
        let payload = body.get(..left.min(PAYLOAD_BYTES as u64) as usize)?.to_vec();
        Some(Block { generation, first, batch_bytes, payload })
    }
}

impl Half {
    fn read(disk: &Disk, label: &Label, number: u64) -> io::Result<Half> {
        let mut half = Half { number, ..Half::default() };
        let blocks = label.half_bytes / BLOCK as u64;
        for from in (0..blocks).step_by(READ_BLOCKS as usize) {
            let count = (blocks - from).min(READ_BLOCKS) as usize;
            let [one, other] =
                label.half_at(number).map(|at| disk.read_blocks(at + from * BLOCK as u64, count));
            for ((one, other), number) in one?.into_iter().zip(other?).zip(from..) {
                if one.is_none() && other.is_none() {
                    half.unreadable.push(number);
                }
                let copies = one.iter().chain(&other).filter_map(|bytes| Block::decode(bytes, label, number));
                if let Some(block) = copies.max_by_key(|block| block.generation) {
                    half.generation = half.generation.max(block.generation);
                    half.blocks.insert(number, block);
                }
            }
        }
        half.blocks.retain(|_, block| block.generation == half.generation);
        Ok(half)
    }

    /// None: a crash came before the first batch was whole.
    fn batches(&self) -> io::Result<Option<Vec<u8>>> {
        let (mut bytes, mut first) = (Vec::new(), 0);
        loop {
            let end = first + self.blocks.get(&first).map_or(1, |block| blocks_for(block.batch_bytes));
            if let Some(lost) = (first..end).find(|number| !self.blocks.contains_key(number)) {
                if self.unreadable.contains(&lost) || self.blocks.values().any(|block| block.first > first) {
                    return Err(damaged(format!("block {lost} of its journal is corrupted in both copies")));
                }
                return Ok((first > 0).then_some(bytes));
            }
            self.blocks.range(first..end).for_each(|(_, block)| bytes.extend_from_slice(&block.payload));
            first = end;
        }
    }
}
