/* Closes in a row, and closes that a removal follows: closes POOL CONTAINER
 *
 * Over sockets, the end of a use waits in the kernel for up to 0.2 s. If the next call waited as long, each loop would take minutes. */
#include "support.h"

#define FILES 1500

int
main(int count, char **arguments)
{
	static dfs_obj_t *files[FILES];
	static char       names[FILES][16];
	dfs_t            *fs;

	OK(count != 3);
	OK(dfs_init());
	OK(dfs_connect(arguments[1], NULL, arguments[2], O_RDWR, NULL, &fs));
	for (int number = 0; number < FILES; number++) {
		snprintf(names[number], sizeof(names[number]), "%d", number);
		OK(dfs_open(fs, NULL, names[number], S_IFREG | 0644, O_RDWR | O_CREAT, 0, 0, NULL, &files[number]));
	}
	for (int number = 0; number < FILES; number++)
		OK(dfs_release(files[number]));
	for (int number = 0; number < FILES; number++) {
		OK(dfs_open(fs, NULL, names[number], S_IFREG, O_RDONLY, 0, 0, NULL, &files[number]));
		OK(dfs_release(files[number]));
		OK(dfs_remove(fs, NULL, names[number], false, NULL));
	}
	OK(dfs_disconnect(fs));
	return dfs_fini();
}
