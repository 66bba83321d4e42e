//! Opens a file or a pipe, decompresses it, and converts it to UTF-8. The content decides how, not the file name.

use crate::failure::{Failure, Outcome};
use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use undb_terminal::bytes_text::size;

/// Enough for every signature; that of a tar archive ends here.
const SIGNATURE_BYTES: u64 = 265;
/// The largest window that `zstd --long` writes. A file takes only as much of that memory as it fills.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;

pub type Stream = Box<dyn Read + Send>;

/// The encoding of a file that has no byte order mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Text(&'static encoding_rs::Encoding),
    /// Cells are arbitrary bytes.
    Binary,
}

impl std::str::FromStr for Encoding {
    type Err = String;

    fn from_str(label: &str) -> Result<Self, String> {
        match encoding_rs::Encoding::for_label_no_replacement(label.as_bytes()) {
            Some(encoding) => Ok(Self::Text(encoding)),
            None if label == "binary" => Ok(Self::Binary),
            None => Err("expected an encoding such as windows-1252, shift_jis or utf-16le, or binary".into()),
        }
    }
}

/// The name of an input in messages.
pub fn name(path: &Path) -> String {
    if path.as_os_str() == "-" { "stdin".into() } else { path.display().to_string() }
}

/// True if the input can be read only once, or has no directory for a checkpoint.
pub fn is_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
        || ["/dev/stdin", "/dev/fd", "/proc"].iter().any(|descriptors| path.starts_with(descriptors))
        || std::fs::metadata(path).is_ok_and(|meta| !meta.is_file() && !meta.is_dir())
}

/// Returns the first bytes of the decompressed content, the whole content, and its length if that is known in advance.
pub fn open_binary(path: &Path) -> Outcome<(Vec<u8>, Stream, Option<u64>)> {
    let failed = |error: io::Error| read_failure(&name(path), &error);
    let (stream, mut len): (Stream, _) = if path.as_os_str() == "-" {
        (undb_terminal::stdin::open(), None)
    } else {
        let file = File::open(path).map_err(failed)?;
        let meta = file.metadata().map_err(failed)?;
        if meta.is_dir() {
            return Err(Failure::local(format!("{} is a directory; specify a file", path.display())));
        }
        (Box::new(file), meta.is_file().then_some(meta.len()))
    };
    let (mut start, mut stream) = peek(stream).map_err(failed)?;
    match start[..] {
        [0x1f, 0x8b, ..] => {
            (start, stream) = peek(Box::new(flate2::read::MultiGzDecoder::new(stream))).map_err(failed)?;
            len = None;
        }
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            let mut decoder = zstd::Decoder::new(stream).map_err(failed)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(failed)?;
            (start, stream) = peek(Box::new(decoder)).map_err(failed)?;
            len = None;
        }
        _ => {}
    }
    if let Some(what) = unsupported(&start) {
        return Err(Failure::invalid(format!("{} is {what}", name(path))));
    }
    Ok((start, stream, len))
}

/// Returns the decoded content, and its length if that is known in advance.
pub fn open(path: &Path, encoding: Option<Encoding>) -> Outcome<(Stream, Option<u64>)> {
    let (start, stream, len) = open_binary(path)?;
    if undb_rdb::has_signature(&start) {
        let name = name(path);
        return Err(Failure::invalid(format!(
            "{name} is an RDB file; import it with --format rdb, without --key"
        )));
    }
    let encoding = match (encoding_rs::Encoding::for_bom(&start), encoding, &start[..]) {
        (Some((marked, _)), ..) => marked,
        (None, Some(Encoding::Text(given)), _) => given,
        (None, None, [1..=255, 0, 1..=255, 0, ..]) => UTF_16LE,
        (None, None, [0, 1..=255, 0, 1..=255, ..]) => UTF_16BE,
        (None, ..) => UTF_8,
    };
    if encoding == UTF_8 {
        return Ok((stream, len));
    }
    let decoder = encoding.new_decoder_with_bom_removal();
    let transcoder = Transcoder { from: BufReader::new(stream), decoder, state: State::Open };
    // The decoder needs room for a whole character, whatever its caller asks for.
    Ok((Box::new(BufReader::new(transcoder)), None))
}

/// Reads a whole text file, such as YAML. `what` names its purpose if it is too large.
pub fn read_document(path: &Path, bytes_max: u64, what: &str) -> Outcome<String> {
    let (name, mut bytes) = (name(path), Vec::new());
    let (stream, _) = open(path, None)?;
    stream.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|error| read_failure(&name, &error))?;
    if bytes.len() as u64 > bytes_max {
        return Err(Failure::invalid(format!(
            "{name} is larger than {}, the limit for {what}",
            size(bytes_max)
        )));
    }
    String::from_utf8(bytes).map_err(|error| {
        let line =
            1 + memchr::memchr_iter(b'\n', &error.as_bytes()[..error.utf8_error().valid_up_to()]).count();
        Failure::invalid(format!("{name}:{line}: the text is not UTF-8; save the file as UTF-8"))
    })
}

/// An error that does not come from the operating system comes from a decoder, so the input is at fault.
pub fn read_failure(place: &str, error: &io::Error) -> Failure {
    match error.raw_os_error() {
        Some(_) => Failure::local(format!("{place}: {error}")),
        None => Failure::invalid(format!("{place}: the file is corrupt or truncated: {error}")),
    }
}

/// Returns the first bytes, and a stream that still contains them.
fn peek(mut stream: Stream) -> io::Result<(Vec<u8>, Stream)> {
    let mut start = Vec::new();
    stream.by_ref().take(SIGNATURE_BYTES).read_to_end(&mut start)?;
    if (start.len() as u64) < SIGNATURE_BYTES {
        // A terminal reports the end of its input only once.
        stream = Box::new(io::empty());
    }
    Ok((start.clone(), Box::new(Cursor::new(start).chain(stream))))
}

fn unsupported(start: &[u8]) -> Option<&'static str> {
    let is_tar = start.get(257..).is_some_and(|rest| rest.starts_with(b"ustar\0") || rest == b"ustar  \0");
    Some(match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => "in UTF-32; save it as UTF-8",
        [b'P', b'K', 3, 4, ..] => "a workbook or a ZIP archive; save the sheet as CSV, or extract the file",
        [0xd0, 0xcf, 0x11, 0xe0, ..] => "a workbook; save the sheet as CSV",
        [b'P', b'A', b'R', b'1', 0x15, ..] => "a Parquet file; export it as CSV or JSON Lines",
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => "compressed with xz; decompress it with `xz -dc`",
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', b'&', ..] => {
            "compressed with bzip2; decompress it with `bzip2 -dc`"
        }
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => "compressed twice; decompress it once",
        _ if is_tar => "a tar archive; extract the file",
        _ => return None,
    })
}

/// Converts to UTF-8. A malformed sequence is an error, never a replacement character.
struct Transcoder {
    from: BufReader<Stream>,
    decoder: Decoder,
    state: State,
}

enum State {
    Open,
    Ended,
    Malformed,
}

impl Read for Transcoder {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.state {
                State::Open => {}
                State::Ended => return Ok(0),
                State::Malformed => {
                    let encoding = self.decoder.encoding().name();
                    return Err(io::Error::other(format!("the text is not valid {encoding}")));
                }
            }
            let input = self.from.fill_buf()?;
            let is_last = input.is_empty();
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(input, into, is_last);
            self.from.consume(read);
            match result {
                DecoderResult::Malformed(..) => self.state = State::Malformed,
                DecoderResult::InputEmpty if is_last => self.state = State::Ended,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
            if written > 0 {
                return Ok(written);
            }
        }
    }
}
