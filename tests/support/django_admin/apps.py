from django.contrib.admin import AdminSite
from django.contrib.admin.apps import AdminConfig


class ShopAdmin(AdminSite):
    site_header = "Shop"


class ReplacedAdminConfig(AdminConfig):
    default_site = f"{__name__}.ShopAdmin"
