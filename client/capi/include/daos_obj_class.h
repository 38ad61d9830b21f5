/* Classes of objects: over how many targets they lie, and in how many copies. */
#ifndef DAOS_OBJ_CLASS_H
#define DAOS_OBJ_CLASS_H

#include <inttypes.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef uint32_t daos_oclass_id_t;
typedef uint16_t daos_oclass_hints_t;

#define MAX_OBJ_CLASS_NAME_LEN 24
/* As many groups as there are targets. */
#define MAX_NUM_GROUPS	       0xffff
#define OC_REDUN_SHIFT	       24
#define OBJ_CLASS_DEF(redun, grp_nr) ((redun) << OC_REDUN_SHIFT | (grp_nr))

/* The classes of one redundancy: with 1 to 32 groups, and with X for all. */
#define OBJ_CLASSES_OF(name, redun)                                                                      \
	name##1 = OBJ_CLASS_DEF(redun, 1), name##2 = OBJ_CLASS_DEF(redun, 2),                            \
	name##4 = OBJ_CLASS_DEF(redun, 4), name##6 = OBJ_CLASS_DEF(redun, 6),                            \
	name##8 = OBJ_CLASS_DEF(redun, 8), name##12 = OBJ_CLASS_DEF(redun, 12),                          \
	name##16 = OBJ_CLASS_DEF(redun, 16), name##32 = OBJ_CLASS_DEF(redun, 32),                        \
	name##X = OBJ_CLASS_DEF(redun, MAX_NUM_GROUPS)

enum daos_obj_redun {
	/* None, or the default. */
	OC_UNKNOWN = 0,

	/* So many copies. */
	OR_RP_1 = 1,
	OR_RP_2 = 8,
	OR_RP_3,
	OR_RP_4,
	OR_RP_5,
	OR_RP_6,
	/* So many cells of data and of parity. */
	OR_RS_2P1 = 32,
	OR_RS_2P2,
	OR_RS_4P1,
	OR_RS_4P2,
	OR_RS_8P1,
	OR_RS_8P2,
	OR_RS_16P1,
	OR_RS_16P2,
	OR_RS_4P3,
	OR_RS_8P3,
	OR_RS_16P3,

	/* In DAOS a copy on every target. Here it means OC_S1, which has the copies of its container. */
	OC_RP_XSF = 80,

	/* OC_S1 to OC_SX, OC_RP_2G1 to OC_RP_6GX, OC_EC_2P1G1 to OC_EC_16P3GX. */
	OBJ_CLASSES_OF(OC_S, OR_RP_1),
	OBJ_CLASSES_OF(OC_RP_2G, OR_RP_2),
	OBJ_CLASSES_OF(OC_RP_3G, OR_RP_3),
	OBJ_CLASSES_OF(OC_RP_4G, OR_RP_4),
	OBJ_CLASSES_OF(OC_RP_5G, OR_RP_5),
	OBJ_CLASSES_OF(OC_RP_6G, OR_RP_6),
	OBJ_CLASSES_OF(OC_EC_2P1G, OR_RS_2P1),
	OBJ_CLASSES_OF(OC_EC_2P2G, OR_RS_2P2),
	OBJ_CLASSES_OF(OC_EC_4P1G, OR_RS_4P1),
	OBJ_CLASSES_OF(OC_EC_4P2G, OR_RS_4P2),
	OBJ_CLASSES_OF(OC_EC_4P3G, OR_RS_4P3),
	OBJ_CLASSES_OF(OC_EC_8P1G, OR_RS_8P1),
	OBJ_CLASSES_OF(OC_EC_8P2G, OR_RS_8P2),
	OBJ_CLASSES_OF(OC_EC_8P3G, OR_RS_8P3),
	OBJ_CLASSES_OF(OC_EC_16P1G, OR_RS_16P1),
	OBJ_CLASSES_OF(OC_EC_16P2G, OR_RS_16P2),
	OBJ_CLASSES_OF(OC_EC_16P3G, OR_RS_16P3)
};

/* The class of a name such as "S1" or "SX"; OC_UNKNOWN if the system has no such class. */
int
daos_oclass_name2id(const char *name);

/* name has room for MAX_OBJ_CLASS_NAME_LEN bytes. */
int
daos_oclass_id2name(daos_oclass_id_t oc_id, char *name);

#ifdef __cplusplus
}
#endif

#endif
