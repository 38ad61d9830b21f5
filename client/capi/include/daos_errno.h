/* Errors. Calls of daos_* return them negated; calls of dfs_* and duns_* return positive numbers of errno.h. */
#ifndef DAOS_ERRNO_H
#define DAOS_ERRNO_H

#ifdef __cplusplus
extern "C" {
#endif

#define DER_SUCCESS 0

enum daos_errno {
	DER_NO_PERM		= 1001,
	DER_NO_HDL		= 1002,
	DER_INVAL		= 1003,
	DER_EXIST		= 1004,
	DER_NONEXIST		= 1005,
	DER_UNREACH		= 1006,
	DER_NOSPACE		= 1007,
	DER_ALREADY		= 1008,
	DER_NOMEM		= 1009,
	DER_NOSYS		= 1010,
	DER_TIMEDOUT		= 1011,
	DER_BUSY		= 1012,
	DER_AGAIN		= 1013,
	DER_PROTO		= 1014,
	DER_UNINIT		= 1015,
	DER_TRUNC		= 1016,
	DER_OVERFLOW		= 1017,
	DER_CANCELED		= 1018,
	DER_OOG			= 1019,
	DER_HG			= 1020,
	DER_UNREG		= 1021,
	DER_ADDRSTR_GEN		= 1022,
	DER_PMIX		= 1023,
	DER_IVCB_FORWARD	= 1024,
	DER_MISC		= 1025,
	DER_BADPATH		= 1026,
	DER_NOTDIR		= 1027,
	DER_CORPC_INCOMPLETE	= 1028,
	DER_NO_RAS_RANK		= 1029,
	DER_NOTATTACH		= 1030,
	DER_MISMATCH		= 1031,
	DER_EXCLUDED		= 1032,
	DER_NOREPLY		= 1033,
	DER_DOS			= 1034,

	DER_IO			= 2001,
	DER_FREE_MEM		= 2002,
	DER_ENOENT		= 2003,
	DER_NOTYPE		= 2004,
	DER_NOSCHEMA		= 2005,
	DER_NOLOCAL		= 2006,
	DER_STALE		= 2007,
	DER_NOTLEADER		= 2008,
	DER_TGT_CREATE		= 2009,
	DER_EP_RO		= 2010,
	DER_EP_OLD		= 2011,
	DER_KEY2BIG		= 2012,
	DER_REC2BIG		= 2013,
	DER_IO_INVAL		= 2014,
	DER_EQ_BUSY		= 2015,
	DER_DOMAIN		= 2016,
	DER_SHUTDOWN		= 2017,
	DER_INPROGRESS		= 2018,
	DER_NOTAPPLICABLE	= 2019,
	DER_NOTREPLICA		= 2020,
	DER_CSUM		= 2021,
	DER_TX_RESTART		= 2025,
	DER_DATA_LOSS		= 2026,
	DER_TX_BUSY		= 2028,
	DER_RF			= 2031,
	DER_TX_UNCERTAIN	= 2033,
	DER_NOTSUPPORTED	= 2037
};

/* The name of an error, such as "DER_NONEXIST", of its negated number. */
const char *
d_errstr(int errnum);

/* What it means, in a few words. */
const char *
d_errdesc(int errnum);

/* printf("failed: " DF_RC "\n", DP_RC(rc)) prints all three. */
#define DF_RC	  "%s(%d): '%s'"
#define DP_RC(rc) d_errstr(rc), (rc), d_errdesc(rc)

#ifdef __cplusplus
}
#endif

#endif
