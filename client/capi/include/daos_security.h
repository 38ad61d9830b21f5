/* Access lists. The calls here work in memory; daos_cont.h has those that store a list.
 *
 * A user or group is named "name@" as this machine knows it, or by number, as in "1000@". The system stores the number. */
#ifndef DAOS_SECURITY_H
#define DAOS_SECURITY_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>
#include <daos_prop.h>

#ifdef __cplusplus
extern "C" {
#endif

#define DAOS_ACL_VERSION	       1
#define DAOS_ACL_MAX_PRINCIPAL_LEN     255
#define DAOS_ACL_MAX_PRINCIPAL_BUF_LEN 256
/* Of all entries of a list, and of one entry as text. */
#define DAOS_ACL_MAX_ACE_LEN	       65536
#define DAOS_ACL_MAX_ACE_STR_LEN       319

#define DAOS_ACL_PRINCIPAL_OWNER     "OWNER@"
#define DAOS_ACL_PRINCIPAL_OWNER_GRP "GROUP@"
#define DAOS_ACL_PRINCIPAL_EVERYONE  "EVERYONE@"

/* A list has its entries in this order. */
enum daos_acl_principal_type {
	DAOS_ACL_OWNER,
	DAOS_ACL_USER,
	DAOS_ACL_OWNER_GROUP,
	DAOS_ACL_GROUP,
	DAOS_ACL_EVERYONE,
	NUM_DAOS_ACL_TYPES
};

/* The system stores only ALLOW, and of the flags only GROUP. It refuses others with -DER_NOTSUPPORTED. */
enum daos_acl_access_type {
	DAOS_ACL_ACCESS_ALLOW = 1,
	DAOS_ACL_ACCESS_AUDIT = 2,
	DAOS_ACL_ACCESS_ALARM = 4
};

enum daos_acl_flags {
	DAOS_ACL_FLAG_GROUP	     = 1,
	DAOS_ACL_FLAG_POOL_INHERIT   = 2,
	DAOS_ACL_FLAG_ACCESS_FAIL    = 4,
	DAOS_ACL_FLAG_ACCESS_SUCCESS = 8
};

/* In text: r w c d t T a A o. */
enum daos_acl_perm {
	DAOS_ACL_PERM_READ	  = 1,
	DAOS_ACL_PERM_WRITE	  = 2,
	DAOS_ACL_PERM_CREATE_CONT = 4,
	DAOS_ACL_PERM_DEL_CONT	  = 8,
	DAOS_ACL_PERM_GET_PROP	  = 16,
	DAOS_ACL_PERM_SET_PROP	  = 32,
	DAOS_ACL_PERM_GET_ACL	  = 64,
	DAOS_ACL_PERM_SET_ACL	  = 128,
	DAOS_ACL_PERM_SET_OWNER	  = 256
};

#define DAOS_ACL_PERM_POOL_ALL 31
#define DAOS_ACL_PERM_CONT_ALL 507
#define DAOS_ACL_PERM_ALL      511

struct daos_ace {
	uint8_t	 dae_access_types;
	uint8_t	 dae_principal_type;
	/* Room of the name with its zero: a multiple of 8, and 0 unless the type is USER or GROUP. */
	uint16_t dae_principal_len;
	uint16_t dae_access_flags;
	uint16_t dae_reserv;
	uint64_t dae_allow_perms;
	uint64_t dae_audit_perms;
	uint64_t dae_alarm_perms;
	char	 dae_principal[];
};

struct daos_acl {
	uint16_t dal_ver;
	uint16_t dal_reserv;
	/* Bytes of the entries, which follow one after the other. */
	uint32_t dal_len;
	uint8_t	 dal_ace[];
};

/* An entry without access types and permissions; NULL if a user or group has no proper name. */
struct daos_ace *
daos_ace_create(enum daos_acl_principal_type type, const char *principal_name);

void
daos_ace_free(struct daos_ace *ace);

ssize_t
daos_ace_get_size(struct daos_ace *ace);

bool
daos_ace_is_valid(struct daos_ace *ace);

/* Text has the form TYPES:FLAGS:PRINCIPAL:PERMISSIONS, as in "A::OWNER@:rw" or "A:G:staff@:r". */
int
daos_ace_from_str(const char *str, struct daos_ace **ace);

/* -DER_TRUNC if it does not fit. */
int
daos_ace_to_str(struct daos_ace *ace, char *buf, size_t buf_len);

/* A list with copies of these entries. */
struct daos_acl *
daos_acl_create(struct daos_ace *aces[], uint16_t num_aces);

struct daos_acl *
daos_acl_dup(struct daos_acl *acl);

void
daos_acl_free(struct daos_acl *acl);

ssize_t
daos_acl_get_size(struct daos_acl *acl);

/* -DER_INVAL for a wrong entry, a wrong order, or two entries for one principal. */
int
daos_acl_validate(struct daos_acl *acl);

/* The entry after current_ace, or with NULL the first one. NULL at the end. */
struct daos_ace *
daos_acl_get_next_ace(struct daos_acl *acl, struct daos_ace *current_ace);

/* Points to the entry within the list; -DER_NONEXIST if there is none. */
int
daos_acl_get_ace_for_principal(struct daos_acl *acl, enum daos_acl_principal_type type, const char *principal,
			       struct daos_ace **ace);

/* Adds a copy of an entry, or replaces that of its principal. The list moves. */
int
daos_acl_add_ace(struct daos_acl **acl, struct daos_ace *new_ace);

int
daos_acl_remove_ace(struct daos_acl **acl, enum daos_acl_principal_type type, const char *principal_name);

int
daos_acl_from_strs(const char **ace_strs, size_t ace_nr, struct daos_acl **acl);

/* The caller frees each string, and the array. */
int
daos_acl_to_strs(struct daos_acl *acl, char ***ace_strs, size_t *ace_nr);

/* The caller frees the name. It is the number if this machine knows no other. */
int
daos_acl_uid_to_principal(uid_t uid, char **name);

int
daos_acl_gid_to_principal(gid_t gid, char **name);

/* -DER_NONEXIST if this machine does not know the name. */
int
daos_acl_principal_to_uid(const char *principal, uid_t *uid);

int
daos_acl_principal_to_gid(const char *principal, gid_t *gid);

#ifdef __cplusplus
}
#endif

#endif
