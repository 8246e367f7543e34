<?xml version="1.0" encoding="UTF-8"?>
<!DOCTYPE topology SYSTEM "hwloc2.dtd">
<topology version="2.0">
  <object type="Machine" os_index="0" cpuset="0x0000ffff" complete_cpuset="0x0000ffff" allowed_cpuset="0x0000ffff" nodeset="0x0000000f" complete_nodeset="0x0000000f" allowed_nodeset="0x0000000f" gp_index="1">
    <info name="HostName" value="glen"/>
    <object type="Package" os_index="0" cpuset="0x00001111" complete_cpuset="0x00001111" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="2">
      <object type="NUMANode" os_index="3" cpuset="0x00001111" complete_cpuset="0x00001111" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="3" local_memory="8589934592"/>
      <object type="L3Cache" cpuset="0x00000011" complete_cpuset="0x00000011" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="4" cache_size="33554432" depth="3" cache_linesize="64" cache_associativity="16" cache_type="0">
        <object type="Core" os_index="0" cpuset="0x00000001" complete_cpuset="0x00000001" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="5">
          <object type="PU" os_index="0" cpuset="0x00000001" complete_cpuset="0x00000001" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="6"/>
        </object>
        <object type="Core" os_index="1" cpuset="0x00000010" complete_cpuset="0x00000010" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="7">
          <object type="PU" os_index="4" cpuset="0x00000010" complete_cpuset="0x00000010" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="8"/>
        </object>
      </object>
      <object type="L3Cache" cpuset="0x00001100" complete_cpuset="0x00001100" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="9" cache_size="33554432" depth="3" cache_linesize="64" cache_associativity="16" cache_type="0">
        <object type="Core" os_index="2" cpuset="0x00000100" complete_cpuset="0x00000100" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="10">
          <object type="PU" os_index="8" cpuset="0x00000100" complete_cpuset="0x00000100" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="11"/>
        </object>
        <object type="Core" os_index="3" cpuset="0x00001000" complete_cpuset="0x00001000" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="12">
          <object type="PU" os_index="12" cpuset="0x00001000" complete_cpuset="0x00001000" nodeset="0x00000008" complete_nodeset="0x00000008" gp_index="13"/>
        </object>
      </object>
    </object>
    <object type="Package" os_index="1" cpuset="0x00002222" complete_cpuset="0x00002222" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="14">
      <object type="NUMANode" os_index="2" cpuset="0x00002222" complete_cpuset="0x00002222" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="15" local_memory="8589934592"/>
      <object type="L3Cache" cpuset="0x00000022" complete_cpuset="0x00000022" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="16" cache_size="33554432" depth="3" cache_linesize="64" cache_associativity="16" cache_type="0">
        <object type="Core" os_index="0" cpuset="0x00000002" complete_cpuset="0x00000002" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="17">
          <object type="PU" os_index="1" cpuset="0x00000002" complete_cpuset="0x00000002" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="18"/>
        </object>
        <object type="Core" os_index="1" cpuset="0x00000020" complete_cpuset="0x00000020" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="19">
          <object type="PU" os_index="5" cpuset="0x00000020" complete_cpuset="0x00000020" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="20"/>
        </object>
      </object>
      <object type="L3Cache" cpuset="0x00002200" complete_cpuset="0x00002200" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="21" cache_size="33554432" depth="3" cache_linesize="64" cache_associativity="16" cache_type="0">
        <object type="Core" os_index="2" cpuset="0x00000200" complete_cpuset="0x00000200" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="22">
          <object type="PU" os_index="9" cpuset="0x00000200" complete_cpuset="0x00000200" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="23"/>
        </object>
        <object type="Core" os_index="3" cpuset="0x00002000" complete_cpuset="0x00002000" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="24">
          <object type="PU" os_index="13" cpuset="0x00002000" complete_cpuset="0x00002000" nodeset="0x00000004" complete_nodeset="0x00000004" gp_index="25"/>
        </object>
      </object>
    </object>
    <object type="Package" os_index="2" cpuset="0x00004444" complete_cpuset="0x00004444" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="26">
      <object type="NUMANode" os_index="1" cpuset="0x00004444" complete_cpuset="0x00004444" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="27" local_memory="8589934592"/>
      <object type="L3Cache" cpuset="0x00000044" complete_cpuset="0x00000044" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="28" cache_size="33554432" depth="3" cache_linesize="64" cache_associativity="16" cache_type="0">
        <object type="Core" os_index="0" cpuset="0x00000004" complete_cpuset="0x00000004" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="29">
          <object type="PU" os_index="2" cpuset="0x00000004" complete_cpuset="0x00000004" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="30"/>
        </object>
        <object type="Core" os_index="1" cpuset="0x00000040" complete_cpuset="0x00000040" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="31">
          <object type="PU" os_index="6" cpuset="0x00000040" complete_cpuset="0x00000040" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="32"/>
        </object>
      </object>
      <object type="L3Cache" cpuset="0x00004400" complete_cpuset="0x00004400" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="33" cache_size="33554432" depth="3" cache_linesize="64" cache_associativity="16" cache_type="0">
        <object type="Core" os_index="2" cpuset="0x00000400" complete_cpuset="0x00000400" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="34">
          <object type="PU" os_index="10" cpuset="0x00000400" complete_cpuset="0x00000400" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="35"/>
        </object>
        <object type="Core" os_index="3" cpuset="0x00004000" complete_cpuset="0x00004000" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="36">
          <object type="PU" os_index="14" cpuset="0x00004000" complete_cpuset="0x00004000" nodeset="0x00000002" complete_nodeset="0x00000002" gp_index="37"/>
        </object>
      </object>
    </object>
    <object type="Package" os_index="3" cpuset="0x00008888" complete_cpuset="0x00008888" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="38">
      <object type="NUMANode" os_index="0" cpuset="0x00008888" complete_cpuset="0x00008888" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="39" local_memory="8589934592"/>
      <object type="L3Cache" cpuset="0x00000088" complete_cpuset="0x00000088" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="40" cache_size="33554432" depth="3" cache_linesize="64" cache_associativity="16" cache_type="0">
        <object type="Core" os_index="0" cpuset="0x00000008" complete_cpuset="0x00000008" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="41">
          <object type="PU" os_index="3" cpuset="0x00000008" complete_cpuset="0x00000008" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="42"/>
        </object>
        <object type="Core" os_index="1" cpuset="0x00000080" complete_cpuset="0x00000080" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="43">
          <object type="PU" os_index="7" cpuset="0x00000080" complete_cpuset="0x00000080" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="44"/>
        </object>
      </object>
      <object type="L3Cache" cpuset="0x00008800" complete_cpuset="0x00008800" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="45" cache_size="33554432" depth="3" cache_linesize="64" cache_associativity="16" cache_type="0">
        <object type="Core" os_index="2" cpuset="0x00000800" complete_cpuset="0x00000800" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="46">
          <object type="PU" os_index="11" cpuset="0x00000800" complete_cpuset="0x00000800" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="47"/>
        </object>
        <object type="Core" os_index="3" cpuset="0x00008000" complete_cpuset="0x00008000" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="48">
          <object type="PU" os_index="15" cpuset="0x00008000" complete_cpuset="0x00008000" nodeset="0x00000001" complete_nodeset="0x00000001" gp_index="49"/>
        </object>
      </object>
    </object>
  </object>
</topology>
