//! The adapter of the Rust API for the comparing test and `bench/interfaces.py`: `file_calls SOURCE POOL/CONTAINER`.
//!
//! `tests/comparing/calls.py` describes the protocol.
#![forbid(unsafe_code)]

use std::{
    collections::BTreeMap,
    env,
    io::{self, Write},
    mem,
};

use anyhow::{Context, bail};
use daos::{
    Anchor, Bytes, Client, ClientEnv, Container, DaosError, FabricChoice, FsError, IoBuffer, Objects,
    OpenOptions, System,
    fs::{Attributes, Inode, OpenFlags, SetAttributes},
};
use daos_xstream::join_all;

type Fs = daos::Fs<Objects<ClientEnv>>;
type File = daos::File<Objects<ClientEnv>>;

/// Entries that one request lists.
const PAGE_ENTRIES: u32 = 500;
/// Files that `read_many` reads at the same time.
const FILES_AT_ONCE: u64 = 64;

/// Opens a file in a mode of Python's `open`.
async fn open(fs: &Fs, path: &[u8], mode: &[u8], attributes: Attributes) -> Result<File, FsError> {
    let flags = OpenFlags {
        write: mode != b"r" && mode[0] != b'a',
        append: mode[0] == b'a',
        truncate: mode[0] == b'w',
        create: (mode[0] != b'r').then_some(attributes),
        exclusive: mode[0] == b'x',
    };
    fs.open_with(path, flags).await
}

/// A call. Its texts and its numbers each keep their order. A negative number, which asks for a default, is `None`.
struct Request {
    name: String,
    texts: Vec<Vec<u8>>,
    numbers: Vec<Option<u64>>,
}

impl Request {
    fn parse(line: &str) -> anyhow::Result<Self> {
        let mut words = line.split(' ');
        let name = words.next().context("a request has a name")?.to_owned();
        let (mut texts, mut numbers) = (Vec::new(), Vec::new());
        for word in words {
            match word.strip_prefix('x') {
                Some(digits) => {
                    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16);
                    texts.push((0..digits.len()).step_by(2).map(byte).collect::<Result<_, _>>()?);
                }
                None => numbers.push(word.parse::<i64>()?.try_into().ok()),
            }
        }
        Ok(Self { name, texts, numbers })
    }

    fn number(&self, index: usize) -> u64 {
        self.numbers[index].expect("only permissions have a default")
    }

    fn permissions(&self, index: usize, default: u32) -> u32 {
        self.numbers[index].map_or(default, |permissions| permissions as u32)
    }
}

struct Adapter<'a> {
    client: &'a Client,
    place: (&'a str, &'a str),
    source: Bytes,
    container: Container,
    fs: Fs,
    files: BTreeMap<u64, File>,
}

impl Adapter<'_> {
    async fn call(&mut self, request: &Request) -> Result<Bytes, DaosError> {
        match request.name.as_str() {
            "connect" => {
                self.files.clear();
                (self.container, self.fs) = connect(self.client, self.place).await?;
            }
            "umask" => {
                rustix::process::umask(rustix::fs::Mode::from_bits_retain(request.permissions(0, 0)));
            }
            "open" => {
                let attributes = daos::own_attributes(&self.fs, request.permissions(1, 0o666));
                let file = open(&self.fs, &request.texts[0], &request.texts[1], attributes).await?;
                self.files.insert(request.number(0), file);
            }
            "close" => {
                if let Some(file) = self.files.remove(&request.number(0)) {
                    file.close().await?;
                }
            }
            _ if request.texts.is_empty() => return Ok(self.on_open_file(request).await?),
            _ => return Ok(self.on_path(request).await?),
        }
        Ok(Bytes::new())
    }

    /// The bytes that two numbers of a request name, from `index` on.
    fn data(&self, request: &Request, index: usize) -> Bytes {
        let start = request.number(index) as usize;
        self.source.slice(start..start + request.number(index + 1) as usize)
    }

    async fn on_open_file(&self, request: &Request) -> Result<Bytes, FsError> {
        let file = &self.files[&request.number(0)];
        match request.name.as_str() {
            "write" => file.write_bytes(request.number(1), self.data(request, 2)).await?,
            "append" => append(file, &self.data(request, 1)).await?,
            "read" => return file.read_bytes(request.number(1), request.number(2) as usize).await,
            "resize" => {
                let size = Some(request.number(1));
                file.set_attributes(SetAttributes { size, ..SetAttributes::default() }).await?;
            }
            "size" => return Ok(file.size().await?.to_string().into()),
            name => panic!("there is no call {name}"),
        }
        Ok(Bytes::new())
    }

    async fn on_path(&self, request: &Request) -> Result<Bytes, FsError> {
        let (fs, path) = (&self.fs, request.texts[0].as_slice());
        let new = |mode| daos::own_attributes(fs, mode);
        match request.name.as_str() {
            "write_file" => {
                let file = open(fs, path, b"w", new(0o666)).await?;
                file.write_bytes(0, self.data(request, 0)).await.and(file.close().await)?;
            }
            "append_file" => {
                let file = open(fs, path, b"a", new(0o666)).await?;
                append(&file, &self.data(request, 0)).await.and(file.close().await)?;
            }
            "read_file" => return Ok(fs.read_file(path).await?.into()),
            "read_many" => read_many(fs, path, request.number(0)).await?,
            "truncate" => fs.truncate(path, request.number(0)).await?,
            "mkdir" => _ = fs.mkdir(path, new(request.permissions(0, 0o777))).await?,
            "makedirs" => _ = fs.mkdir_all(path, new(request.permissions(0, 0o777))).await?,
            "rmdir" => fs.rmdir(path).await?,
            "unlink" => fs.unlink(path).await?,
            // As `rm -r`. Like `shutil.rmtree`, `remove_tree` takes only folders.
            "remove_tree" => match fs.remove_tree(path).await {
                Err(FsError::NotADirectory(_)) => fs.unlink(path).await?,
                removed => _ = removed?,
            },
            "rename" => fs.rename(path, &request.texts[1]).await?,
            "symlink" => fs.symlink(path, &request.texts[1], new(0o777)).await?,
            "readlink" => return Ok(fs.readlink(path).await?.into()),
            "link" => fs.link(path, &request.texts[1]).await?,
            "chmod" => {
                let permissions = Some(request.permissions(0, 0));
                fs.set_attributes(path, SetAttributes { permissions, ..SetAttributes::default() }).await?;
            }
            "utime" => {
                let time = Some(request.number(0) * 1_000_000_000);
                let times = SetAttributes { accessed: time, modified: time, ..SetAttributes::default() };
                fs.set_attributes(path, times).await?;
            }
            "stat" => return Ok(described(&fs.stat(path).await?)),
            "lstat" => return Ok(described(&fs.lstat(path).await?)),
            "list" => return list(fs, path).await,
            name => panic!("there is no call {name}"),
        }
        Ok(Bytes::new())
    }

    async fn run(&mut self, queue: Vec<Request>) -> Result<Bytes, DaosError> {
        for request in &queue {
            self.call(request).await?;
        }
        Ok(Bytes::new())
    }
}

async fn connect(client: &Client, (pool, container): (&str, &str)) -> Result<(Container, Fs), DaosError> {
    let container = client.pool_connect(pool).await?.container_open(container, OpenOptions::WRITE).await?;
    let fs = container.mount().await?;
    Ok((container, fs))
}

async fn append(file: &File, mut data: &[u8]) -> Result<(), FsError> {
    while !data.is_empty() {
        let range = file.append(IoBuffer::copy_of(data)).await.1?;
        data = &data[(range.end - range.start) as usize..];
    }
    Ok(())
}

async fn read_many(fs: &Fs, path: &[u8], count: u64) -> Result<(), FsError> {
    let folder = fs.open_directory(path).await?;
    let read = async |first| {
        for number in (first..count).step_by(FILES_AT_ONCE as usize) {
            folder.read_file(number.to_string().as_bytes()).await?;
        }
        Ok(())
    };
    join_all((0..FILES_AT_ONCE).map(read)).await.into_iter().collect()
}

async fn list(fs: &Fs, path: &[u8]) -> Result<Bytes, FsError> {
    let (mut names, mut anchor) = (Vec::new(), Some(Anchor::default()));
    while let Some(from) = anchor {
        let page = fs.list(path, &from, PAGE_ENTRIES).await?;
        for entry in page.items {
            names.extend(entry.name);
            names.push(0);
        }
        anchor = page.next;
    }
    Ok(names.into())
}

fn described(inode: &Inode) -> Bytes {
    let seconds = inode.modified / 1_000_000_000;
    format!("{} {} {} {} {seconds}", inode.mode(), inode.uid, inode.gid, inode.size).into()
}

fn main() -> anyhow::Result<()> {
    let [_, source, place] = &Vec::from_iter(env::args())[..] else {
        bail!("usage: file_calls SOURCE POOL/CONTAINER")
    };
    let place = place.split_once('/').context("a place is POOL/CONTAINER")?;
    let client = Client::connect_to(&System::find(None)?, FabricChoice::Nearest)?;
    let (container, fs) = client.block_on(connect(&client, place))?;
    let source = std::fs::read(source)?.into();
    let mut adapter = Adapter { client: &client, place, source, container, fs, files: BTreeMap::new() };
    let (mut queue, mut output) = (Vec::new(), io::stdout().lock());
    for line in io::stdin().lines() {
        let line = line?;
        let answer = match line.strip_prefix('+') {
            Some(request) => {
                queue.push(Request::parse(request)?);
                continue;
            }
            None if line == "run" => client.block_on(adapter.run(mem::take(&mut queue))),
            None => client.block_on(adapter.call(&Request::parse(&line)?)),
        };
        let (status, payload) = match answer {
            Ok(result) => (0, result),
            Err(error) => (error.status(), error.to_string().into()),
        };
        writeln!(output, "{status} {}", payload.len())?;
        output.write_all(&payload)?;
        output.flush()?;
    }
    Ok(client.block_on(adapter.container.close())?)
}
