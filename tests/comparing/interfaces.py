"""The interfaces under test, and the calls that each has."""

from dataclasses import dataclass, replace

from comparing.calls import DEFAULT, OUTSIDER, Call

OPEN_FILES = "open write append read resize size close"
COMMON = "umask write_file read_file mkdir makedirs list"
POSIX = f"{COMMON} {OPEN_FILES} append_file rmdir unlink rename symlink readlink link chmod utime stat lstat"
C = f"{COMMON} {OPEN_FILES} truncate remove remove_tree symlink readlink chmod utime stat lstat"
FSSPEC = (
    f"{COMMON} {OPEN_FILES} append_file create_file put_file read_range touch copy rmdir unlink remove remove_tree move stat"
    " exists isdir isfile find"
)
# The outsider makes these calls if the interface lacks them, so that it meets all kinds of entries.
OUTSIDE = frozenset({"symlink", "link", "chmod", "utime", "set_group", "set_default_acl", "chattr"})


@dataclass(frozen=True)
class Interface:
    name: str
    # `rust`, `dfs`, `dfs_sys`, or `MODULE:CLASS` of an adapter in Python.
    adapter: str
    call_names: str
    # The way to the files: `folder`, `mount`, `url`, or `handle`. A handle stays closed after an eviction.
    way: str
    reference: str = "posix:Posix"
    takes_permissions: bool = True
    # Its calls take a folder and a name, so no path can end with a slash, `.` or `..`.
    takes_names: bool = False

    @property
    def calls(self) -> frozenset[str]:
        return frozenset(self.call_names.split())

    @property
    def is_fsspec(self) -> bool:
        return self.call_names == FSSPEC

    def fitted(self, call: Call) -> Call | None:
        """The call as this interface or the outsider can make it, if either can."""
        if call.name not in self.calls:
            return replace(call, caller=OUTSIDER) if call.name in OUTSIDE else None
        if self.takes_names and any(path.rpartition("/")[2] in ("", ".", "..") for path in call.paths):
            return None
        return call if self.takes_permissions or call.name == "umask" else replace(call, permissions=DEFAULT)


LOCAL = Interface("local", "posix:Posix", f"{POSIX} truncate remove remove_tree move", "folder")
LOCAL_FSSPEC = Interface("local fsspec", "filesystems:Local", FSSPEC, "folder", "filesystems:Local", takes_permissions=False)
MOUNT = replace(LOCAL, name="mount", way="mount")
INTERFACES = {
    interface.name: interface
    for interface in (
        Interface("rust", "rust", f"{POSIX} truncate remove_tree", "handle"),
        Interface("dfs", "dfs", f"{C.replace('makedirs', '')} rename", "handle", takes_names=True),
        Interface("dfs_sys", "dfs_sys", C, "handle"),
        Interface("python", "library:Library", POSIX, "handle"),
        replace(LOCAL_FSSPEC, name="fsspec", adapter="filesystems:Daos", way="url"),
        Interface(
            "daos",
            "command_line:CommandLine",
            f"{COMMON} append_file remove remove_tree move lstat",
            "url",
            takes_permissions=False,
        ),
        MOUNT,
    )
}
