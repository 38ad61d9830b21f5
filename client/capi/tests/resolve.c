/* Prints what duns_resolve_path makes of a path: resolve PATH. tests/test_c_interface.py runs it. */
#include <stdio.h>
#include <daos_uns.h>

int
main(int count, char **arguments)
{
	struct duns_attr_t attributes = {0};
	int		   error;

	if (count != 2)
		return 2;
	error = duns_resolve_path(arguments[1], &attributes);
	if (error != 0) {
		printf("error %d\n", error);
		return 0;
	}
	printf("%s %s\n", attributes.da_cont, attributes.da_rel_path != NULL ? attributes.da_rel_path : "/");
	duns_destroy_attr(&attributes);
	return 0;
}
