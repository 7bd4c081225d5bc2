//! Runs the programs that fetch and unpack images, and keeps their output in anonymous temporary files.
//!
//! An error message continues a sentence that begins with the image's name.

use std::{
    fs::File,
    io::{self, Read},
    os::{fd::AsRawFd, unix::fs::FileExt},
    path::PathBuf,
    process::{Command, Stdio},
};

use super::{MAX_VIRTUAL_BYTES, read_up_to};

/// A block of zeros, one qcow2 cluster long. Such a block becomes a hole in the file and is not stored.
pub static HOLE: [u8; 64 << 10] = [0; 64 << 10];

/// Creates a temporary file that is gone when the process ends, however it ends. Avoids /tmp, which is often in RAM.
pub fn scratch() -> Result<File, String> {
    tempfile::tempfile_in(std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into())).map_err(no_room)
}

/// Returns a path by which this process opens the file again.
pub fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Opens the file again, at its start.
pub fn reopen(file: &File) -> Result<File, String> {
    File::open(path_of(file)).map_err(unreadable)
}

/// Reads a stream to its end.
pub type Consumer<'a> = &'a mut dyn FnMut(&mut dyn Read) -> Result<(), String>;

/// Works like [`read_output`], and adds the output to a scratch file. `progress` is told the file's length as it grows.
pub fn append_output(file: &File, command: &mut Command, done: &str, progress: &dyn Fn(u64)) -> Result<String, String> {
    read_output(command, done, &mut |output| append(file, output, progress))
}

/// Runs a program, and returns what it wrote to its error stream. `done` is a word for what the program does to the image, such
/// as "unpacked".
pub fn read_output(command: &mut Command, done: &str, consume: Consumer) -> Result<String, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let failed = |e: io::Error| format!("cannot be {done} without the program '{program}': {e}");
    let errors = scratch()?;
    command.stdout(Stdio::piped()).stderr(errors.try_clone().map_err(unreadable)?);
    let mut child = command.spawn().map_err(failed)?;
    // After an error the pipe is closed, which ends the program.
    let output = consume(&mut child.stdout.take().expect("it was asked for"));
    let status = child.wait().map_err(failed)?;
    if output.is_ok() && !status.success() {
        let said = text_of(&errors)?.trim().replace('\n', "; ");
        return Err(format!("cannot be {done}: {said} ({status})"));
    }
    output.and_then(|()| text_of(&errors))
}

/// Reads a whole file of at most `most` bytes. `what` names it in the error.
pub fn bytes_of(file: &File, most: u64, what: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    match reopen(file)?.take(most + 1).read_to_end(&mut bytes).map_err(unreadable)? as u64 > most {
        true => Err(format!("has {what} that is larger than the limit of {}", api::size_text(most))),
        false => Ok(bytes),
    }
}

/// Reads the first mebibyte of a file as text.
pub fn text_of(file: &File) -> Result<String, String> {
    let mut bytes = Vec::new();
    reopen(file)?.take(1 << 20).read_to_end(&mut bytes).map_err(unreadable)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Copies bytes into a scratch file, and leaves holes for zeros.
pub fn sparse_copy(from: impl Read) -> Result<File, String> {
    let file = scratch()?;
    append(&file, from, &|_| ()).map(|()| file)
}

/// Adds bytes to a scratch file, and leaves holes for zeros.
pub fn append(file: &File, mut from: impl Read, progress: &dyn Fn(u64)) -> Result<(), String> {
    let (mut buffer, mut length) = (HOLE.to_vec(), file.metadata().map_err(unreadable)?.len());
    while length <= MAX_VIRTUAL_BYTES {
        let filled = read_up_to(&mut from, &mut buffer).map_err(unreadable)?;
        if filled == 0 {
            return file.set_len(length).map_err(no_room);
        }
        if buffer[..filled] != HOLE[..filled] {
            file.write_all_at(&buffer[..filled], length).map_err(no_room)?;
        }
        length += filled as u64;
        progress(length);
    }
    Err(format!("has more than {MAX_VIRTUAL_BYTES} bytes"))
}

pub fn unreadable(error: io::Error) -> String {
    format!("cannot be read: {error}")
}

fn no_room(error: io::Error) -> String {
    format!("needs a temporary file, which cannot be written: {error}; set TMPDIR to a folder with room")
}
