// Gives eth0 the settings that none of QEMU's cards has: FEC, channels, and the private flag of
// Intel's i40e. As on a real port, its link is down while its FEC differs from the switch's.
#include <linux/ethtool.h>
#include <linux/module.h>
#include <linux/netdevice.h>

static struct ethtool_ops ops;
static u32 fec = ETHTOOL_FEC_AUTO, flags, combined = 4;
static const char names[][ETH_GSTRING_LEN] = { "legacy-rx", "disable-fw-lldp" };

static int get_fec(struct net_device *dev, struct ethtool_fecparam *param)
{
	param->fec = fec;
	param->active_fec = fec == ETHTOOL_FEC_AUTO ? ETHTOOL_FEC_RS : fec;
	return 0;
}

static int set_fec(struct net_device *dev, struct ethtool_fecparam *param)
{
	fec = param->fec;
	if (fec & (ETHTOOL_FEC_AUTO | ETHTOOL_FEC_RS))
		netif_carrier_on(dev);
	else
		netif_carrier_off(dev);
	return 0;
}

static void get_channels(struct net_device *dev, struct ethtool_channels *channels)
{
	channels->max_combined = 16;
	channels->combined_count = combined;
}

static int set_channels(struct net_device *dev, struct ethtool_channels *channels)
{
	combined = channels->combined_count;
	return 0;
}

static u32 get_flags(struct net_device *dev)
{
	return flags;
}

static int set_flags(struct net_device *dev, u32 new)
{
	flags = new;
	return 0;
}

static int count_names(struct net_device *dev, int set)
{
	return set == ETH_SS_PRIV_FLAGS ? ARRAY_SIZE(names) : -EOPNOTSUPP;
}

static void get_names(struct net_device *dev, u32 set, u8 *to)
{
	memcpy(to, names, sizeof(names));
}

static int __init start(void)
{
	struct net_device *dev = dev_get_by_name(&init_net, "eth0");

	if (!dev)
		return -ENODEV;
	ops = *dev->ethtool_ops;
	ops.get_fecparam = get_fec;
	ops.set_fecparam = set_fec;
	ops.get_channels = get_channels;
	ops.set_channels = set_channels;
	ops.get_priv_flags = get_flags;
	ops.set_priv_flags = set_flags;
	ops.get_sset_count = count_names;
	ops.get_strings = get_names;
	dev->ethtool_ops = &ops;
	return 0;
}

module_init(start);
MODULE_DESCRIPTION("Further settings for a test's network card");
MODULE_LICENSE("Dual MIT/GPL");
