<?xml version="1.0" encoding="UTF-8"?>
<!DOCTYPE topology SYSTEM "hwloc2.dtd">
<topology version="2.0">
  <object type="Machine" os_index="0" cpuset="0x000000ff" complete_cpuset="0x000000ff" allowed_cpuset="0x000000ff" nodeset="0x0000001f" complete_nodeset="0x0000001f" allowed_nodeset="0x0000001f" gp_index="1">
    <info name="HostName" value="amber"/>
    <object type="NUMANode" os_index="0" cpuset="0x00000000" complete_cpuset="0x00000000" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="2" local_memory="549755813888" subtype="CXL-DRAM"/>
    <object type="Package" os_index="0" cpuset="0x000000ff" complete_cpuset="0x000000ff" nodeset="0x0000001f" complete_nodeset="0x0000001f" gp_index="3">
      <object type="Group" cpuset="0x0000000f" complete_cpuset="0x0000000f" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="4" kind="1001" subkind="0">
        <object type="NUMANode" os_index="2" cpuset="0x0000000f" complete_cpuset="0x0000000f" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="5" local_memory="103079215104" subtype="DRAM"/>
        <object type="NUMANode" os_index="1" cpuset="0x0000000f" complete_cpuset="0x0000000f" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="6" local_memory="17179869184" subtype="HBM"/>
        <object type="Core" os_index="0" cpuset="0x00000001" complete_cpuset="0x00000001" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="7">
          <object type="PU" os_index="0" cpuset="0x00000001" complete_cpuset="0x00000001" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="8"/>
        </object>
        <object type="Core" os_index="1" cpuset="0x00000002" complete_cpuset="0x00000002" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="9">
          <object type="PU" os_index="1" cpuset="0x00000002" complete_cpuset="0x00000002" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="10"/>
        </object>
        <object type="Core" os_index="2" cpuset="0x00000004" complete_cpuset="0x00000004" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="11">
          <object type="PU" os_index="2" cpuset="0x00000004" complete_cpuset="0x00000004" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="12"/>
        </object>
        <object type="Core" os_index="3" cpuset="0x00000008" complete_cpuset="0x00000008" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="13">
          <object type="PU" os_index="3" cpuset="0x00000008" complete_cpuset="0x00000008" nodeset="0x00000007" complete_nodeset="0x00000007" gp_index="14"/>
        </object>
      </object>
      <object type="Group" cpuset="0x000000f0" complete_cpuset="0x000000f0" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="15" kind="1001" subkind="0">
        <object type="NUMANode" os_index="4" cpuset="0x000000f0" complete_cpuset="0x000000f0" nodeset="0x00000010" complete_nodeset="0x00000010" gp_index="16" local_memory="103079215104" subtype="DRAM"/>
        <object type="NUMANode" os_index="3" cpuset="0x000000f0" complete_cpuset="0x000000f0" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="17" local_memory="17179869184" subtype="HBM"/>
        <object type="Core" os_index="4" cpuset="0x00000010" complete_cpuset="0x00000010" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="18">
          <object type="PU" os_index="4" cpuset="0x00000010" complete_cpuset="0x00000010" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="19"/>
        </object>
        <object type="Core" os_index="5" cpuset="0x00000020" complete_cpuset="0x00000020" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="20">
          <object type="PU" os_index="5" cpuset="0x00000020" complete_cpuset="0x00000020" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="21"/>
        </object>
        <object type="Core" os_index="6" cpuset="0x00000040" complete_cpuset="0x00000040" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="22">
          <object type="PU" os_index="6" cpuset="0x00000040" complete_cpuset="0x00000040" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="23"/>
        </object>
        <object type="Core" os_index="7" cpuset="0x00000080" complete_cpuset="0x00000080" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="24">
          <object type="PU" os_index="7" cpuset="0x00000080" complete_cpuset="0x00000080" nodeset="0x00000019" complete_nodeset="0x00000019" gp_index="25"/>
        </object>
      </object>
    </object>
  </object>
</topology>
