// A driver that no kernel has: each read of /dev/greeter gets a greeting with its checksum.
#include <linux/crc-itu-t.h>
#include <linux/fs.h>
#include <linux/miscdevice.h>
#include <linux/module.h>

static ssize_t greet(struct file *file, char __user *to, size_t count, loff_t *at)
{
	char text[64];
	// crc_itu_t is a module that no image has, so the build must add it as a dependency.
	int len = scnprintf(text, sizeof(text), "%s %04x\n", GREETING,
			    crc_itu_t(0, GREETING, sizeof(GREETING) - 1));

	return simple_read_from_buffer(to, count, at, text, len);
}

static const struct file_operations operations = { .owner = THIS_MODULE, .read = greet };
static struct miscdevice device = {
	.minor = MISC_DYNAMIC_MINOR,
	.name = "greeter",
	.fops = &operations,
};

module_misc_device(device);
MODULE_DESCRIPTION("A test device");
MODULE_LICENSE("Dual MIT/GPL");
